#!/usr/bin/env bash
# Releases the working tree, including uncommitted changes, in a temporary repository, and uses the result
# as a user would: from an empty directory, through a module proxy or from the archives.
#
#   test.sh PART...    each part is a function test_PART below
source "$(dirname "$0")/lib.sh"
repo=$work/repo
out=$repo/out/release

# try COMMAND... runs a command and shows its output only if it fails.
try() {
  "$@" >"$work/output" 2>&1 || fail "$*: $(cat "$work/output")"
}

# prints PATTERN COMMAND... checks that a command succeeds with that output.
prints() {
  try "${@:2}"
  grep -q "$1" "$work/output" || fail "${*:2} did not print '$1': $(cat "$work/output")"
}

# refuses PATTERN COMMAND... checks that a command fails with that output.
refuses() {
  if "${@:2}" >"$work/output" 2>&1; then
    fail "${*:2} succeeded, want the error '$1'"
  fi
  grep -q "$1" "$work/output" || fail "${*:2} did not print '$1': $(cat "$work/output")"
}

# release VERSION [VARIABLE=VALUE...] runs make release, by default without archives.
release() {
  make -C "$repo" release VERSION="$1" TARGETS=none DRYRUN= "${@:2}"
}

# commit_change commits the files in $repo, with an entry in the changelog.
commit_change() {
  sed -i '/^## \[Unreleased\]/a - A change.' "$repo/CHANGELOG.md"
  git -C "$repo" add -A
  git -C "$repo" commit -q -m "A change"
}

create_repository() {
  rm -rf "$repo"
  git init -q -b main "$repo"
  git --git-dir="$repo/.git" --work-tree="$root" add -A
  git -C "$repo" checkout-index -a
  commit_change

  mkdir "$repo/.cache"
  ln -s "$tools" "$repo/.cache/tools"
}

# become_user makes the go command get Ringo from the last release's proxy, and install into $GOBIN.
become_user() {
  isolate_module_cache
  export GOPROXY=file://$out/proxy,$GOPROXY GOWORK=off GOBIN=$work/bin
  cd "$work"
}

# new_module enters a new, empty module.
new_module() {
  cd "$(mktemp -d -p "$work")"
  try go mod init example.com/user
}

# make release: its refusals, its rehearsal and its tags
test_tags() {
  cd "$repo"
  refuses "invalid VERSION" release 0.2

  touch new
  refuses "has changes.* new" release v0.9.0
  rm new

  git switch -q -c other
  refuses "branch 'other'" release v0.9.0
  git switch -q main

  local before tags
  before=$(git show-ref)
  try release v0.9.0 DRYRUN=1 GOTOOLCHAIN="$(go env GOVERSION)" # which is too old for ddp/gomlx
  prints '^+## \[0.9.0\]' cat "$out/release.diff"
  prints '^+const Version = "0.9.0"' cat "$out/release.diff"
  [ "$(git show-ref)$(git status --porcelain)" = "$before" ] || fail "the rehearsal changed the repository"

  git config tag.gpgSign true
  git config gpg.program false
  refuses "release was undone" release v0.9.0
  git config --unset tag.gpgSign
  [ "$(git show-ref)$(git status --porcelain)" = "$before" ] || fail "a failed release changed the repository"

  prints "git push origin v0.9.0$" release v0.9.0
  [ -z "$(git status --porcelain)" ] || fail "the release left changes: $(git status --porcelain)"

  git init -q --bare "$work/origin"
  git remote add origin "$work/origin"
  try sh -c "$(grep "git push" "$work/output")"
  tags=$(git -C "$work/origin" tag --points-at main | xargs)
  [ "$tags" = "$(echo {cmd,ddp/{gomlx,gorgonia},observe/{otel,prometheus},rendezvous/etcd,sim/kube}/v0.9.0 v0.9.0)" ] ||
    fail "unexpected tags after the push: $tags"

  refuses "not newer" release v0.9.0
  refuses "not newer" release v0.9.0-rc.1
  refuses "no entry" release v0.10.0
}

# go install of the commands, and go get of the library
test_install() {
  try release v0.1.0
  become_user

  local name dir
  for name in "${commands[@]}"; do
    try go install "$module/cmd/$name@latest"
    prints "^$name v0.1.0, [a-z]* 0.1.0," "$GOBIN/$name" --version
  done
  try "$GOBIN/ringo" run -np 2 "$GOBIN/arbench" -b 4 -e 4
  prints fifo "$GOBIN/ringsim" run --policy fifo

  # This only resolves the packages. test_kube compiles them.
  try go install -n $module/sim/kube/ringsim-kube@latest

  new_module
  cp "$repo/examples/quickstart/main.go" .
  try go get $module/allreduce
  try go build -o job
  try "$GOBIN/ringo" run -np 2 ./job

  local inventory=$repo/placement/inventory
  new_module
  cp "$inventory/examples/gang/main.go" .
  try go get $module/placement/inventory
  prints "rack=leaf2/node=gpu8: from rank 24" go run . -ranks 32 "$inventory"/testdata/{topology,slurm}.conf

  # Without go.work, this verifies the committed checksums against the proxy.
  for dir in . "${nested[@]}"; do
    try "$newest_go" -C "$repo/$dir" list -deps ./...
  done
}

# each adapter at v0.1.0, with a library at v0.2.0 whose internal packages have all moved
test_upgrade() {
  try release v0.1.0
  mv "$out/proxy" "$work/old-proxy"

  cd "$repo"
  mkdir internal/moved
  git mv $(git ls-tree --name-only HEAD internal/ | grep -vx internal/release) internal/moved
  git grep -lz "$module/internal/" -- '*.go' | xargs -0 sed -i "s,$module/internal/,&moved/,"
  commit_change
  try release v0.2.0

  become_user
  GOPROXY=file://$work/old-proxy,$GOPROXY

  local adapter go
  for adapter in "${adapters[@]}"; do
    go=go
    if [ "$adapter" = ddp/gomlx ]; then
      go=$newest_go
    fi

    new_module
    printf 'package user\n\nimport _ "%s"\n' "$module/$adapter" >user.go
    try "$go" get "$module/$adapter@v0.1.0"
    try "$go" get $module@v0.2.0
    try "$go" mod tidy # also resolves the imports of the adapter's tests
    try "$go" build
    prints " v0.1.0$" "$go" list -m "$module/$adapter"
    prints " v0.2.0$" "$go" list -m $module
  done

  # The commands do import internal packages, so they show that the move breaks such a module.
  new_module
  try go get $module/cmd/ringsim@v0.1.0
  try go get $module@v0.2.0
  refuses "provides package $module/internal/" go list -deps $module/cmd/ringsim
}

# go install of ringsim-kube, which compiles kube-scheduler, and a simulation with it
test_kube() {
  local flags=${GOFLAGS-}
  try release v0.1.0
  become_user
  GOFLAGS+=" $flags" # to reuse the packages that the caller has compiled

  try go install $module/cmd/ringsim@latest
  try go install $module/sim/kube/ringsim-kube@latest
  prints kube "$GOBIN/ringsim" run --policy kube
}

# the contents of the archives, and the Linux binaries on glibc 2.28
test_archives() {
  try release v0.1.0 DRYRUN=1 TARGETS=
  cd "$out"
  try sha256sum --check checksums.txt

  local target
  for target in linux_amd64 linux_arm64 darwin_arm64; do
    check_contents $target
  done
  check_glibc linux_amd64 x86_64
  check_glibc linux_arm64 aarch64 qemu-aarch64
}

# check_contents TARGET unpacks an archive to $work/TARGET and checks that it is complete.
check_contents() {
  local archive=ringo_0.1.0_$1.tar.gz name file
  prints "$archive" cat "$out/checksums.txt"
  mkdir "$work/$1"
  cd "$work/$1"
  tar -xzf "$out/$archive" --strip-components 1

  local files=(doc/ringo/{LICENSE,README.md,docs/guides/installation.md,licenses/{go,golang.org/x/sys}/LICENSE})
  for name in "${commands[@]}"; do
    prints "$module/cmd\sv0.1.0\s" go version -m "bin/$name"
    prints "GOOS=${1%_*}" go version -m "bin/$name"
    files+=("man/man1/$name.1" "bash-completion/completions/$name")
    files+=("zsh/site-functions/_$name" "fish/vendor_completions.d/$name.fish")
  done

  for file in "${files[@]}"; do
    [ -s "share/$file" ] || fail "$archive lacks share/$file"
  done

  prints "(https://$module/blob/v0.1.0/examples/server/main.go)" cat share/doc/ringo/docs/guides/serving.md
  prints "(tutorial.md)" cat share/doc/ringo/docs/guides/serving.md
}

# check_glibc TARGET CPU [EMULATOR] runs the unpacked commands with the loader and libraries of glibc 2.28.
check_glibc() {
  local triple=$2-conda-linux-gnu name needed
  local glibc=$tools/cross/$triple/sysroot/lib64
  local run=("${@:3}" "$glibc/ld-2.28.so" --inhibit-cache --library-path "$glibc:$work/$1")
  cd "$work/$1"

  for name in "${commands[@]}"; do
    readelf --dynamic --version-info "bin/$name" >elf
    needed=$(grep -o 'GLIBC_[0-9.]*' elf | sort -V | tail -n 1)
    printf '%s\n' "$needed" GLIBC_2.28 | sort -C -V || fail "$name for $1 needs $needed"
    if grep -E 'RPATH|RUNPATH' elf; then
      fail "$name for $1 searches a directory of the build machine"
    fi
    LD_BIND_NOW=1 prints "^$name v0.1.0, .* ${1/_//}" "${run[@]}" "bin/$name" --version
  done

  # The launcher starts its own executable as a watchdog, which would be the loader. Only the ranks use that.
  local launch=("$work/linux_amd64/bin/ringo" run -np 2 -- "${run[@]}")
  local job=("${launch[@]}" bin/arbench -b 1M -e 1M -n 2 -w 1)
  try "${job[@]}" -t shm
  try "${job[@]}" -t tcp

  # Ringo calls libibverbs only if it has all functions, so the emulated library supplies the others.
  local verbs=$root/internal/test/emulator/libibverbs
  local compile=("$triple-gcc" -shared -fPIC "$root/internal/release/testdata/probe.c")
  try "${compile[@]}" -o libcuda.so.1
  try "${compile[@]}" -o libibverbs.so.1 -idirafter /usr/include "$verbs"/*.c -ldl -lpthread \
    -Wl,--allow-multiple-definition,--version-script="$verbs/exports.map"

  prints "called libcuda" "${run[@]}" bin/ringo devices
  RINGO_TRANSPORT=verbs refuses "called libibverbs" "${launch[@]}" bin/ringo doctor
  refuses "called libcuda" "${job[@]}" --device cuda
  refuses "called libibverbs" "${job[@]}" -t verbs
}

[ $# -gt 0 ] || fail "name the parts to test:
$(describe_functions test_ internal/release/test.sh)"

unset $(git rev-parse --local-env-vars) # in a git hook, these point to the real repository
export GIT_CONFIG_GLOBAL=/dev/null GIT_{AUTHOR,COMMITTER}_NAME=test GIT_{AUTHOR,COMMITTER}_EMAIL=test@example.com

for part; do
  echo "== $part"
  create_repository
  ("test_$part")
done
echo PASS
