# The archives of the commands. make release builds them locally, and .github/workflows/release.yml
# publishes them. Both get GoReleaser and the C compilers from make setup FOR=release.
version: 2
project_name: ringo
dist: out/dist

before:
  hooks:
    - internal/release/extras.sh

builds:
  - &command
    id: ringo
    main: ./ringo
    binary: bin/ringo
    dir: cmd
    targets: [linux_amd64, linux_arm64, darwin_arm64]
    # The go command derives --version from the tag cmd/VERSION.
    flags: [-trimpath, -buildvcs=true]
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"
    # RDMA and CUDA need cgo. These compilers link against glibc 2.28.
    env:
      - CGO_ENABLED={{ if eq .Os "linux" }}1{{ else }}0{{ end }}
      - CC={{ if eq .Arch "amd64" }}x86_64{{ else }}aarch64{{ end }}-conda-linux-gnu-gcc
  - <<: *command
    id: arbench
    main: ./arbench
    binary: bin/arbench
  - <<: *command
    id: ringsim
    main: ./ringsim
    binary: bin/ringsim

# An archive has the layout of a prefix such as ~/.local.
archives:
  - wrap_in_directory: true
    files:
      - { src: out/share, dst: share }

checksum:
  name_template: checksums.txt

changelog:
  disable: true

release:
  github: { owner: ringo-ccl, name: ringo }
  prerelease: auto
  header: |
    See the [changelog](https://github.com/ringo-ccl/ringo/blob/{{ .Tag }}/CHANGELOG.md) and the
    [installation guide](https://github.com/ringo-ccl/ringo/blob/{{ .Tag }}/docs/guides/installation.md).
