#!/usr/bin/env bash
# Writes the man pages, completions and third-party licenses of the archives to out/share. GoReleaser runs it.
source "$(dirname "$0")/lib.sh"
share=$root/out/share
licenses=$share/doc/ringo/licenses
packages=("${commands[@]/#/./cmd/}")

rm -rf "$share"
mkdir -p "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d} "$licenses"

# With the settings of the linux_amd64 archive, its packages are compiled only once.
export CGO_ENABLED=1 CC=x86_64-conda-linux-gnu-gcc
go build -trimpath -ldflags '-s -w' -o "$work/" "${packages[@]}"

for name in "${commands[@]}"; do
  SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) "$work/$name" man "$share/man/man1"
  "$work/$name" completion bash >"$share/bash-completion/completions/$name"
  "$work/$name" completion zsh >"$share/zsh/site-functions/_$name"
  "$work/$name" completion fish >"$share/fish/vendor_completions.d/$name.fish"
done

# linked_modules prints the path and directory of everything that the commands link, other than Ringo.
linked_modules() {
  echo "go $(go env GOROOT)"
  for os in linux darwin; do
    GOOS=$os go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}' "${packages[@]}"
  done
}

shopt -s nullglob nocaseglob
linked_modules | sort -u | while read -r path dir; do
  files=("$dir"/{licen[cs]e,copying}*)
  [ ${#files[@]} -gt 0 ] || fail "$path has no license file in $dir"

  mkdir -p "$licenses/$path"
  cp -r --no-preserve=mode "${files[@]}" "$dir"/{notice,third_party_licenses}* "$licenses/$path"
done
