# Publishes a site from GitHub Actions: the branch main as a release, and every other branch as a preview.
#
# It needs no stored secret, because the node accepts the job's OpenID Connect token. Publish once by hand to give the
# site its names, and apply setup.toml. Then copy this file to .github/workflows/ in the site's repository, and set
# - the variable GOSSIP_CDN_NODE, such as https://cdn.example.org;
# - the variables GOSSIP_CDN_ARCHIVE and GOSSIP_CDN_SHA256: the URL and the checksum of a release archive for x86-64.
name: Publish the site

on:
  push:
    branches: ["**"]

permissions:
  contents: read
  # Every step can ask for the token, also the scripts of the build.
  id-token: write

# An older build must not overtake a newer one.
concurrency: site-${{ github.ref }}

jobs:
  publish:
    runs-on: ubuntu-24.04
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
        shell: bash
        run: |
          role=deploy
          if [ "$GITHUB_REF_NAME" != main ]; then
            role=preview
            preview=(--preview "$GITHUB_REF_NAME")
          fi
          export AWS_ROLE_ARN="arn:aws:iam::000000000000:role/$role"
          export AWS_WEB_IDENTITY_TOKEN_FILE="$RUNNER_TEMP/token"
          curl -fsS -H "Authorization: Bearer $ACTIONS_ID_TOKEN_REQUEST_TOKEN" \
            "$ACTIONS_ID_TOKEN_REQUEST_URL&audience=gossip-cdn" | jq -r .value > "$AWS_WEB_IDENTITY_TOKEN_FILE"
          "$RUNNER_TEMP/gossip-cdn" publish dist/ www "${preview[@]}" >> "$GITHUB_STEP_SUMMARY"
