# Publishes a tag: the image in this repository's container registry, and the wheel, sdist and chart as a release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  publish:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist/
      - name: Check that the tag is the version
        run: |
          test -f "dist/accord-${GITHUB_REF_NAME#v}-py3-none-any.whl"
          test -f "dist/accord-${GITHUB_REF_NAME#v}.tgz"
      - name: Build and push the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          helm template "dist/accord-${GITHUB_REF_NAME#v}.tgz" --kube-version 1.34.0 | grep -F "image: \"$image\""
          docker build --file deploy/Dockerfile --tag "$image" .
          test "$(docker run --rm "$image" --version)" = "accord ${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          docker push "$image"
      - name: Create the release
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { on = $0 == heading; next } on' CHANGELOG.md > notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
