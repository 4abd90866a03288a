#!/usr/bin/env bash
# Copies the results of parts of make bench-vs from out to the documentation.
#
#   bench/publish.sh PART...
#
# A document marks the place of a table with "<!-- begin vs-PART: TABLE -->" and a matching end.
set -euo pipefail
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || { echo "usage: $0 PART..." >&2; exit 2; }

# fill PART DOCUMENT prints the document with the part's tables. Each record is a paragraph.
fill() {
  awk -v RS= -v marker="vs-$1: " '
    BEGIN {
      start["conditions"] = "- machine:"
      start["settings"] = "| transport |"
      start["overview"] = "| rewritten data |"
      start["summary"] = "| job | memory | data | distance | cells |"
      start["selected cases"] = "| job | memory | data | distance | case |"
      start["operations"] = "| operation |"
      start["libraries"] = "| case | library |"
    }
    NR == FNR {
      for (name in start) {
        begin = "<!-- begin " marker name " -->"
        if (index($0, start[name]) == 1 && !(begin in table)) table[begin] = $0
      }
      next
    }
    index($0, "<!-- end " marker) == 1 { replacing = 0 }
    !replacing { print (FNR > 1 ? "\n" : "") $0 }
    index($0, "<!-- begin " marker) == 1 {
      if (!($0 in table)) { print "the results have no table for " $0 >"/dev/stderr"; exit 1 }
      print "\n" table[$0]
      replacing = 1
    }
    END { if (replacing) { print "an end marker is missing" >"/dev/stderr"; exit 1 } }' "out/vs-$1.md" "$2"
}

for part; do
  if [ ! -s "out/vs-$part.md" ] || grep '^- failed' "out/vs-$part.md" >&2; then
    echo "out/vs-$part.md is missing or incomplete; run make bench-vs PARTS=$part" >&2
    exit 1
  fi

  if ! grep -q "<!-- begin vs-$part: " README.md docs/results/README.md && [ "$part" != chart ]; then
    echo "no document has a place for the tables of $part" >&2
    exit 1
  fi

  for document in README.md docs/results/README.md; do
    text=$(fill "$part" $document)
    printf '%s\n' "$text" >$document
  done
  case $part in
  chart) cp out/vs-shm.svg docs/img ;;
  ring) cp out/vs-ring.svg docs/img ;;
  esac
done
