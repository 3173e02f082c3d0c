name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The lints and the counts of instructions depend on the compiler.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  test:
    uses: ./.github/workflows/test.yml

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
      packages: write
      # Signatures and attestations name this workflow, and need no stored key.
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      # This version of the action installs cosign 3, with which SECURITY.md checks the signatures.
      - uses: sigstore/cosign-installer@v4.1.4
      - name: Install the tools for arm64
        run: |
          sudo apt-get update
          sudo apt-get install --yes gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
      # kubeadm appends /etcd to the repository that it is given.
      - name: Name the image
        run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}/etcd" >> "$GITHUB_ENV"
      - name: Make the files
        run: cargo xtask release --tag "$GITHUB_REF_NAME" --image-repository "$IMAGE"
      - name: Sign the checksums of the files
        working-directory: target/release-files
        run: cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
      - uses: actions/attest-build-provenance@v4
        with:
          subject-checksums: target/release-files/SHA256SUMS
      - name: Publish and sign the images
        id: images
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker tag "ferrite-etcd:$version-$architecture" "$IMAGE:$version-$architecture"
            docker push "$IMAGE:$version-$architecture"
          done
          tags=$(tar -xOf "target/release-files/ferrite-etcd-$version-oci.tar" ./index.json |
            jq -r '.manifests[].annotations["org.opencontainers.image.ref.name"]')
          for tag in $tags latest; do
            docker buildx imagetools create --tag "$IMAGE:$tag" "$IMAGE:$version-amd64" "$IMAGE:$version-arm64"
          done
          digest=$(docker buildx imagetools inspect "$IMAGE:$version" --format '{{json .Manifest}}' | jq -er .digest)
          cosign sign --yes --recursive "$IMAGE@$digest"
          echo "digest=$digest" >> "$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v4
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.images.outputs.digest }}
          push-to-registry: true
      - name: Publish the files
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Ferrite ${GITHUB_REF_NAME#v}"
          --notes-file target/release-notes.md target/release-files/*
