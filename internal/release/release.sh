#!/usr/bin/env bash
# Prepares a release of HEAD: one commit with the new version, and one tag per module. It writes the
# archives and a module proxy to out/release, and publishes nothing. It needs Linux on amd64.
#
#   release.sh VERSION [--dry-run]
#
# The work is done in a temporary clone. Only after everything has succeeded, and not with --dry-run, does
# this repository get the commit and the tags.
#
# TARGETS=linux_amd64,darwin_arm64 selects some of the archives in .goreleaser.yml, and TARGETS=none none.
source "$(dirname "$0")/lib.sh"
version=${1-}
dry_run=${2-}
nested_tags=("${nested[@]/%//$version}")
clone=$work/clone
out=$root/out/release

# newest prints the highest of the given versions. A pre-release sorts before its release.
newest() {
  printf '%s\n' "$@" | tr - '~' | sort -V | tail -n 1 | tr '~' -
}

check_version() {
  if [[ ! $version =~ ^v[01]\.(0|[1-9][0-9]*)\.(0|[1-9][0-9]*)(-[0-9A-Za-z.]+)?$ ]]; then
    fail "invalid VERSION '$version'; want a version like v0.2.0 or v0.2.0-rc.1 (v2 and later need new module paths)"
  fi

  local last
  last=$(newest $(git tag --list 'v[0-9]*'))
  if [ "$(newest "$last" "$version")" = "$last" ]; then
    fail "$version is not newer than the last release, $last"
  fi

  if ! sed -n '/^## \[Unreleased\]/,/^## \[[0-9]/p' CHANGELOG.md | grep '^- ' >/dev/null; then
    fail "CHANGELOG.md has no entry under [Unreleased]"
  fi
}

check_checkout() {
  local branch changes
  branch=$(git branch --show-current)
  [ "$branch" = main ] || fail "cannot release from branch '$branch'; switch to main"

  changes=$(git status --porcelain)
  [ -z "$changes" ] || fail "the checkout has changes; commit them first: $changes"
}

# scratch_git runs git in the clone, without the user's identity, signing key and hooks.
scratch_git() {
  GIT_CONFIG_GLOBAL=/dev/null git -C "$clone" -c user.name=release -c user.email= "$@"
}

# download DIR MODULE@VERSION... runs go mod download in DIR, and takes Ringo's modules from the clone.
download() {
  GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://$clone.insteadOf GIT_CONFIG_VALUE_0=https://$module \
    GOWORK=off GONOPROXY=$module "$newest_go" -C "$1" mod download "${@:2}"
}

commit_and_tag() {
  sed -i -E "s,($module(/[a-z/]+)?) v[^ ]+,\1 $version," $(git ls-files '*go.mod' '*go.work')
  sed -i -E "s,^(const Version = ).*,\1\"${version#v}\"," allreduce/*.go
  sed -i "s,^## \[Unreleased\].*,&\n\n## [${version#v}] - $(date -u +%F)," CHANGELOG.md
  scratch_git commit -q -a -m "Release $version"
  scratch_git tag "$version"

  # Each go.sum needs the checksums of the preceding modules, which must be tagged to be downloaded.
  local dir tag
  for dir in "${nested[@]}"; do
    sed -i "\,^${module}[ /],d" "$dir/go.sum"
    download "$dir" $(grep -o "${module}[^ ]* v[^ ]*" "$dir/go.mod" | tr ' ' @)
    scratch_git commit -q -a --amend --no-edit
    scratch_git tag "$dir/$version"
  done

  # A module excludes the modules below it, so moving its tag does not change its checksum.
  for tag in "$version" "${nested_tags[@]}"; do
    scratch_git tag -f "$tag" >/dev/null
  done
}

# write_proxy downloads the final tags into an empty module cache, which has the layout of a proxy.
write_proxy() {
  local paths=("$module" "${nested[@]/#/$module/}")
  GOMODCACHE=$work/published download "$work" "${paths[@]/%/@$version}"
  cp -r "$work/published/cache/download" "$out/proxy"
}

write_archives() {
  "$root/.ci/setup" release

  cp .goreleaser.yml "$work/goreleaser.yml"
  if [ -n "${TARGETS-}" ]; then
    sed -i "s/targets: .*/targets: [$TARGETS]/" "$work/goreleaser.yml"
  fi

  # The commands share most packages, which parallel builds would compile several times.
  GORELEASER_CURRENT_TAG=$version goreleaser release --config "$work/goreleaser.yml" \
    --skip publish --parallelism 1 --timeout 2h
  cp out/dist/{*.tar.gz,checksums.txt} "$out"
}

# apply repeats the clone's commit and tags in this repository, with the user's identity.
apply() {
  check_checkout
  [ "$(git rev-parse HEAD)" = "$base" ] || fail "main has changed during the release; run it again"

  git fetch -q --no-tags "$clone"
  git read-tree -m -u HEAD FETCH_HEAD
  if ! git commit -q -m "Release $version"; then
    git reset -q --hard
    fail "git commit failed"
  fi

  local tag created=()
  for tag in "$version" "${nested_tags[@]}"; do
    if ! git tag -m "$tag" "$tag"; then
      git tag -d "${created[@]}" >/dev/null
      git reset -q --hard "$base"
      fail "cannot create the tag $tag, so the release was undone"
    fi
    created+=("$tag")
  done
}

check_version
if [ -z "$dry_run" ]; then
  check_checkout
fi

base=$(git rev-parse HEAD)
git -c advice.detachedHead=false clone -q --shared . "$clone"
rm -rf "$out"
mkdir -p "$out"

(
  isolate_module_cache
  cd "$clone"
  commit_and_tag
  git diff "$base" >"$out/release.diff"
  write_proxy
  if [ "${TARGETS-}" != none ]; then
    write_archives
  fi
)

cat <<END
Wrote $version of commit ${base:0:8} to out/release. To try its modules, in a module cache of their own:
  export GOPROXY=file://$out/proxy,$(go env GOPROXY)
  export GONOSUMDB=$module GOMODCACHE=\$(mktemp -d) GOFLAGS=-modcacherw
END

if [ -n "$dry_run" ]; then
  echo "This was a rehearsal. A release would commit out/release/release.diff."
  exit
fi

apply

# GitHub starts no workflow for a push of more than three tags, so the root's tag goes alone. It goes last,
# because the workflow needs the tag of cmd.
cat <<END
$version is committed and tagged locally. To publish it:
  git push --atomic origin main ${nested_tags[*]} && git push origin $version
END
