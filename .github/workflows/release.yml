# A tag such as v0.2.0 runs CI, packs, and publishes. Starting the workflow by hand only packs.
# The environment "release" needs the variable NUGET_SOURCE (the feed's address) and the secret NUGET_API_KEY.
name: Release

on:
  push:
    tags: ['v*']
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  pack:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-dotnet@v4
        with:
          global-json-file: global.json
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: |
          version=$(dotnet msbuild src/Skein.Training -getProperty:PackageVersion)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "::error::the tag is $GITHUB_REF_NAME, but Directory.Build.props has $version" && exit 1; }
      - run: eng/pack-release artifacts/packages
        env:
          PackageProjectUrl: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: artifacts/packages

  publish:
    if: github.event_name == 'push'
    needs: [ci, pack]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: release
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - uses: actions/setup-dotnet@v4
        with:
          dotnet-version: 10.0.x
      # Each package's symbols are pushed with it.
      - run: dotnet nuget push '*.nupkg' --source "${NUGET_SOURCE:?}" --skip-duplicate
        env:
          NUGET_SOURCE: ${{ vars.NUGET_SOURCE }}
          NUGET_API_KEY: ${{ secrets.NUGET_API_KEY }}
