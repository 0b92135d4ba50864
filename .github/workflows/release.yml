# Publishes the image, the Debian packages and the chart of a tag. This workflow has not run yet.
#
# It needs the repository's variables REGISTRY (host and path) and REGISTRY_USER, and its secret
# REGISTRY_PASSWORD.
name: release
on:
  push:
    tags: ['v*']
permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    # The program needs at least the C library that it was built with.
    container:
      image: rust:1.95-bookworm
      # The training of the guided build must be able to use io_uring.
      options: --security-opt seccomp=unconfined
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install what the guided build needs
        run: |
          rustup component add llvm-tools
          apt-get update
          apt-get install --yes --no-install-recommends \
            libssl-dev pkg-config prometheus prometheus-node-exporter etcd-server victoria-metrics
      - name: Build
        run: |
          RINGSCRAPE_COMMIT=$(printf %.8s "$GITHUB_SHA")
          export RINGSCRAPE_COMMIT
          cargo xtask guided
          cargo xtask deb target/guided/ringscrape
          cargo xtask image target/guided/ringscrape
          mkdir built
          cp target/debian/*.deb built/
          cp target/image/ringscrape.tar built/ringscrape-image-${{ matrix.architecture }}.tar
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: built

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {path: built, merge-multiple: true}
      - name: Log in
        env:
          NAME: ${{ vars.REGISTRY_USER }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          echo "$PASSWORD" | docker login --username "$NAME" --password-stdin "${REGISTRY%%/*}"
          echo "$PASSWORD" | helm registry login --username "$NAME" --password-stdin "${REGISTRY%%/*}"
      - name: Push the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$REGISTRY/ringscrape:$version
          for architecture in amd64 arm64; do
            docker load --input "built/ringscrape-image-$architecture.tar"
            docker tag "localhost/ringscrape:$version" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Push the chart, with that image as its default
        run: |
          version=${GITHUB_REF_NAME#v}
          sed -i "s|^image: .*|image: $REGISTRY/ringscrape:$version|" tools/deploy/helm/values.yaml
          helm package tools/deploy/helm --version "$version" --app-version "$version" --destination built
          helm push "built/ringscrape-$version.tgz" "oci://$REGISTRY/charts"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd built
          sha256sum -- * > ../SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --generate-notes ./* ../SHA256SUMS
