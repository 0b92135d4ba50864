# Packs the files in the folder `tree`, which `cargo xtask dist` has filled.
Name: ringscrape
Version: %{release_version}
Release: 1
Summary: Scrapes Prometheus metrics and forwards them by remote write
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{glibc}, ca-certificates
Requires(pre): /usr/sbin/groupadd, /usr/sbin/useradd

# The program stays as it is, because its symbols make backtraces readable.
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w6.gzdio

%description
Takes a prometheus.yml and does the work that Prometheus agent mode, Grafana
Alloy and vmagent do, with a write-ahead log between scrape and receiver.

%install
cp -a "%{tree}/." "%{buildroot}"
mv "%{buildroot}/lib" "%{buildroot}/usr/lib"
mv "%{buildroot}/usr/share/zsh/vendor-completions" "%{buildroot}/usr/share/zsh/site-functions"

%pre
getent group ringscrape >/dev/null || groupadd --system ringscrape
getent passwd ringscrape >/dev/null ||
    useradd --system --gid ringscrape --home-dir /var/lib/ringscrape --shell /sbin/nologin ringscrape

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now ringscrape.service || :
fi

%posttrans
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload && systemctl try-restart ringscrape.service || :
fi

%files
%dir /etc/ringscrape
%config(noreplace) /etc/ringscrape/ringscrape.yml
/usr/bin/ringscrape
/usr/lib/systemd/system/ringscrape.service
/usr/share/bash-completion/completions/ringscrape
/usr/share/doc/ringscrape
/usr/share/fish/vendor_completions.d/ringscrape.fish
/usr/share/man/man1/*
/usr/share/ringscrape
/usr/share/zsh/site-functions/_ringscrape
