# Publishes the binaries, the image and the chart of a tag such as v0.1.0. See "Release" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Check that the crates, the chart and the changelog have the tag's version
        id: names
        run: |
          version=${GITHUB_REF_NAME#v}
          set -x
          grep -xF "version = \"$version\"" Cargo.toml
          grep -xF "version: $version" deploy/helm/quorate/Chart.yaml
          grep -xF "appVersion: \"$version\"" deploy/helm/quorate/Chart.yaml
          grep -F "## [$version]" CHANGELOG.md
          echo "version=$version" >> "$GITHUB_OUTPUT"

  check:
    needs: version
    uses: ./.github/workflows/ci.yml

  linux:
    needs: version
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCH: ${{ matrix.arch }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Build the image, and copy the binary out of it
        run: |
          docker build --file deploy/docker/Dockerfile --tag "quorate:$ARCH" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.version=$VERSION" .
          docker save --output "image-$ARCH.tar" "quorate:$ARCH"
          docker cp "$(docker create "quorate:$ARCH"):/quorate" quorate

      # The image has no libraries, so only a static binary runs in it.
      - name: Check that the binary is static
        run: docker run --rm "quorate:$ARCH" --version

      - name: Check the guarantees with this binary
        run: ./quorate prove --duration 30s

      - name: Pack the binary
        run: tar --create --gzip --owner=0 --group=0 --file "quorate-$VERSION-linux-$ARCH.tar.gz" quorate LICENSE

      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: |
            quorate-*.tar.gz
            image-*.tar

  # For development only, so it is neither static nor signed.
  macos:
    needs: version
    runs-on: macos-15
    timeout-minutes: 90
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Build the binary with the oldest supported Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$rust" --profile minimal
          cargo "+$rust" build --profile dist --locked --package quorate-cli
          cp target/dist/quorate .

      - name: Check the guarantees with this binary
        run: ./quorate prove --duration 30s

      - name: Pack the binary
        run: tar --create --gzip --file "quorate-$VERSION-macos-arm64.tar.gz" quorate LICENSE

      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: quorate-*.tar.gz

  publish:
    needs: [version, check, linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true

      - name: Pack the chart, and write the checksums
        run: |
          sed -i "s|^  repository: .*|  repository: ghcr.io/${GITHUB_REPOSITORY,,}|" deploy/helm/quorate/values.yaml
          helm package deploy/helm/quorate --destination dist
          mv quorate-*.tar.gz dist
          cd dist
          sha256sum quorate-* > SHA256SUMS

      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "quorate:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"

      - name: Push the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm push "dist/quorate-$VERSION.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"

      - name: Create the release
        run: |
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Quorate $VERSION" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
