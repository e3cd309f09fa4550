# Publishes a site from GitHub Actions: the branch main as a release, and every other branch as a preview.
#
# Copy it to .github/workflows/ in the site's repository, and publish once by hand to give the site its names. Then set
# - the variable GOSSIP_CDN_NODE, such as https://cdn.example.org;
# - the variables GOSSIP_CDN_ARCHIVE and GOSSIP_CDN_SHA256: the URL and the checksum of a release archive for x86-64;
# - the secret GOSSIP_CDN_KEY, as ID:SECRET, in two environments. `production` is limited to the branch main, and gets the
#   key from `gossip-cdn key create ci --bucket www`. `preview` gets that from `gossip-cdn key create ci --previews www`.
name: Publish the site

on:
  push:
    branches: ["**"]

permissions:
  contents: read

# An older build must not overtake a newer one.
concurrency: site-${{ github.ref }}

jobs:
  publish:
    runs-on: ubuntu-24.04
    environment: ${{ github.ref_name == 'main' && 'production' || 'preview' }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: npm ci && npm run build
      - name: Install gossip-cdn
        working-directory: ${{ runner.temp }}
        env:
          ARCHIVE: ${{ vars.GOSSIP_CDN_ARCHIVE }}
          SHA256: ${{ vars.GOSSIP_CDN_SHA256 }}
        run: |
          curl -fsSL -o archive.tar.gz "$ARCHIVE"
          echo "$SHA256  archive.tar.gz" | sha256sum --check
          tar -xzf archive.tar.gz gossip-cdn
      - name: Publish
        env:
          GOSSIP_CDN_NODE: ${{ vars.GOSSIP_CDN_NODE }}
          GOSSIP_CDN_KEY: ${{ secrets.GOSSIP_CDN_KEY }}
        run: |
          [ "$GITHUB_REF_NAME" = main ] || preview=(--preview "$GITHUB_REF_NAME")
          "$RUNNER_TEMP/gossip-cdn" publish dist/ www "${preview[@]}" >> "$GITHUB_STEP_SUMMARY"
