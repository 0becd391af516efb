# ruff and shellcheck find no fault in the Python and shell code.

needs() {
    need_tool ruff 0.17.8
    need_package shellcheck
}

run() {
    ruff format --no-cache --check
    ruff check --no-cache
    git grep --untracked -lE '^#!(/usr/bin/env bash|/bin/(ba)?sh)$' -- ':!*.md' ':!*.py' | xargs shellcheck --external-sources
    # Stages share variables with ci/test, which shellcheck cannot see from a single stage.
    shellcheck --shell bash --exclude SC2034,SC2154 ci/stages/*.sh ci/stages/shared/*.sh
}
