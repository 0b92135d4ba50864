#!/bin/sh
# Installs, upgrades and purges the package $1 with dpkg. Run it as root in a mount namespace of its
# own, in an empty folder. No systemd runs there, so what is asked of one is written to `calls`.
set -eux
package=$1
calls=$PWD/calls
link=/etc/systemd/system/multi-user.target.wants/ringscrape.service

cp -a /etc etc
mkdir sbin bin
cp /usr/sbin/useradd /usr/sbin/userdel /usr/sbin/groupadd sbin
cp "$(command -v ldconfig)" "$(command -v start-stop-daemon)" bin
cat >bin/systemctl <<END
#!/bin/sh
case "\$*" in
*is-enabled*) exec $(command -v systemctl) --root=/ is-enabled ringscrape.service ;;
*preset*) exec $(command -v systemctl) --root=/ "\$@" ;;
*is-active*) exit 3 ;;
*restart* | *stop*) echo "\$*" >>"$calls" ;;
esac
END
chmod +x bin/systemctl
mount --bind etc /etc
mount --bind sbin /usr/sbin
for folder in /run /var/lib /var/log /lib/systemd/system; do
    mount -t tmpfs none $folder
done
mkdir -p /run/systemd/system /var/lib/dpkg
PATH=$PWD/bin:/usr/sbin:$PATH

install() {
    : >"$calls"
    dpkg --force-depends --install "$package"
    id ringscrape
}
purge() {
    dpkg --force-depends --purge ringscrape
    test ! -L $link
    test -z "$(getent passwd ringscrape)"
}

: The first installation enables and starts the service, and an upgrade restarts it.
for _ in first upgrade; do
    install
    test -L $link
    grep restart "$calls"
done
purge
grep stop "$calls"

: An upgrade leaves a disabled service alone, also one from before the helpers kept its state.
install
rm -r $link /var/lib/systemd
install
test ! -L $link
test ! -s "$calls"
purge

: The group may be there already.
groupadd --system ringscrape
install
purge

: A masked unit is not started.
ln -s /dev/null /etc/systemd/system/ringscrape.service
install
test ! -s "$calls"
purge
rm -f /etc/systemd/system/ringscrape.service

: Nor is any unit if policy-rc.d forbids it.
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
install
purge
test ! -s "$calls"
