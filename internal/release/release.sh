#!/usr/bin/env bash
# Makes a release of all modules: their versions, the changelog, one commit and one tag a module.
# It publishes nothing, and says at the end what to push.
#
#   release.sh VERSION [--dry-run]
#
# A clone gets the release first, and the checkout when all went well. Needs GNU's sed and sort.
set -euo pipefail
cd "$(dirname "$0")/../.."
version=${1-} dry=${2-}
module=github.com/ringo-ccl/ringo
nested=(bench sim cuda cmd) # a module comes after those that it requires

fail() { echo "release: $*" >&2; exit 2; }

# unreleased prints what the changelog says of the next version.
unreleased() { sed -n '/^## \[Unreleased\]/,/^## \[[0-9]/p' CHANGELOG.md | grep '^- '; }

# newest prints the newer of two versions. A pre-release comes before its release.
newest() { printf '%s\n' "$@" | tr - '~' | sort -V | tail -n 1 | tr '~' -; }

[[ $version =~ ^v[01]\.(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)(-[0-9A-Za-z.]+)?$ ]] ||
  fail "VERSION is '$version'; it has to be like v0.2.0 or v0.2.0-rc.1 (from v2 on, Go wants the modules to have other names)"
[ "$(git branch --show-current)" = main ] || fail "this is the branch '$(git branch --show-current)'; releases are made on main"
[ -z "$(git status --porcelain)" ] || fail "the checkout has changes; commit them first: $(git status --porcelain | head -n 3 | xargs)"
last=$(newest $(git tag --list 'v[0-9]*'))
[ "$(newest "$last" "$version")" = "$version" ] && [ "$last" != "$version" ] || fail "$version is not newer than the last release, $last"
unreleased >/dev/null || fail "CHANGELOG.md has no entry under [Unreleased]"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone -q --shared . "$work/repo"
# The go command finds the clone where it looks for the published modules.
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://$work/repo.insteadOf GIT_CONFIG_VALUE_0=https://$module
export GOWORK=off GONOPROXY=$module GONOSUMDB=$module GOFLAGS=-modcacherw
GOPROXY=file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)
export GOPROXY GOMODCACHE=$work/mod

(
  cd "$work/repo"
  commit() { git -c user.name=release -c user.email= commit -q --no-verify "$@"; }
  sed -i -E "s,($module(/[a-z/]+)?) v[^ ]+,\1 $version," $(git ls-files '*go.mod' '*go.work')
  sed -i -E "s,^(const Version = ).*,\1\"${version#v}\"," allreduce/config.go
  sed -i "s,^## \[Unreleased\].*,&\n\n## [${version#v}] - $(date -u +%F)," CHANGELOG.md
  commit -a -m "Release $version"
  git tag "$version"
  for m in "${nested[@]}"; do # each go.sum has the sums of the modules before it
    sed -i "\,^$module[ /],d" "$m/go.sum"
    (cd "$m" && go mod download $(grep -o "$module[^ ]* v[^ ]*" go.mod | tr ' ' @))
    commit -a --amend --no-edit
    git tag "$m/$version"
  done
)

tags=("$version" "${nested[@]/%//$version}")
if [ "$dry" ]; then
  git -C "$work/repo" --no-pager diff "$(git rev-parse HEAD)"
  echo "release: this would be the commit; its tags: ${tags[*]}. Nothing was changed."
  exit
fi
git fetch -q "$work/repo"
git read-tree -m -u HEAD FETCH_HEAD
git commit -q -m "Release $version" || { git reset -q --hard; fail "git refused the commit"; }
for t in "${tags[@]}"; do git tag -m "$t" "$t"; done
echo "release: $version is committed and tagged here. To publish it:
  git push --atomic origin main ${tags[*]}"
