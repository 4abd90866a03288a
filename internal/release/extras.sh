#!/usr/bin/env bash
# Writes the man pages, completions, documents and third-party licenses of the archives to out/share. GoReleaser runs it.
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

# link_to_source PAGE makes the page's links to files that the archive lacks lead to the release's source.
link_to_source() {
  local target path
  for target in $(grep -oP '\]\(\K[\w./-]+(?=[#)])' "$1" | sort -u); do
    path=$(realpath -m --relative-to . "$(dirname "$1")/$target")
    if [ ! -e "$path" ]; then
      sed -i "s,](${target//./\\.}\([#)]\),](https://$module/blob/$GORELEASER_CURRENT_TAG/$path\1,g" "$1"
    fi
  done
}

cp -r docs deploy LICENSE {README,CHANGELOG,CONTRIBUTING,SECURITY}.md "$share/doc/ringo"
(
  cd "$share/doc/ringo"
  find . -name '*.md' | while read -r page; do
    link_to_source "$page"
  done
)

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
