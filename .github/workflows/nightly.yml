# Runs ci/test --all every night, with one job for each stage. The script lists the stages, so a new one needs no change here.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          stages="$(bash ci/test --list | jq --raw-input --null-input --compact-output '[inputs | split(" ")[0]]')"
          echo "stages=$stages" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The stage `upgrade` builds an earlier commit.
          fetch-depth: 0
          persist-credentials: false
      - run: .github/container/run "./ci/test --all $STAGE"
        env:
          STAGE: ${{ matrix.stage }}
      - name: Keep the input on which a fuzz target has failed
        if: failure() && matrix.stage == 'fuzz'
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-inputs
          path: "**/fuzz/artifacts/"
