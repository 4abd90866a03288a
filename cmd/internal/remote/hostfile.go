package remote

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/ringo-ccl/ringo/cmd/internal/ranks"
)

// An Entry is a host and the number of processes that it takes.
type Entry struct {
	Name  string // HOST or USER@HOST, as for ssh
	Slots int
}

// A Layout lists distinct hosts. Consecutive ranks fill the slots of one after the other.
type Layout []Entry

// ParseHosts parses a list such as "a,b:4,user@c".
func ParseHosts(list string) (Layout, error) {
	var layout Layout
	for item := range strings.SplitSeq(list, ",") {
		entry, err := parseEntry(strings.TrimSpace(item))
		if err != nil {
			return nil, err
		}
		layout = layout.add(entry)
	}
	return layout, nil
}

// ParseHostfile parses a hostfile of Open MPI ("a slots=4") or MPICH ("a:4").
func ParseHostfile(text string) (Layout, error) {
	var layout Layout
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(spacedEquals.ReplaceAllString(line, "="))
		if len(fields) == 0 {
			continue
		}

		entry, err := parseLine(fields)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
		layout = layout.add(entry)
	}

	if len(layout) == 0 {
		return nil, errors.New("the file lists no host")
	}
	return layout, nil
}

var (
	spacedEquals = regexp.MustCompile(`\s*=\s*`)

	// hostName leaves out whatever ssh could take for an option, or its ProxyCommand for shell syntax.
	hostName = regexp.MustCompile(`^(\w[\w.@-]*@)?[\w:][\w.:%-]*$`)
)

// parseLine parses the fields of a line of a hostfile. Slots is 0 if they do not give it.
func parseLine(fields []string) (Entry, error) {
	entry, err := parseEntry(fields[0])
	if err != nil {
		return Entry{}, err
	}

	maxSlots := 0
	for _, field := range fields[1:] {
		key, value, _ := strings.Cut(field, "=")
		switch key {
		case "slots":
			if entry.Slots != 0 {
				return Entry{}, fmt.Errorf("the slots of %s are given twice", entry.Name)
			}
			entry.Slots, err = parseSlots(value)
		case "max_slots", "max-slots":
			maxSlots, err = parseSlots(value)
		default:
			err = fmt.Errorf("unknown setting %q, want slots=N or max_slots=N; ports and keys belong in ~/.ssh/config", field)
		}
		if err != nil {
			return Entry{}, err
		}
	}

	if entry.Slots == 0 {
		entry.Slots = maxSlots
	}
	if maxSlots != 0 && entry.Slots > maxSlots {
		return Entry{}, fmt.Errorf("%s has %d slots, want at most its max_slots of %d", entry.Name, entry.Slots, maxSlots)
	}
	return entry, nil
}

// parseEntry parses "[USER@]HOST[:SLOTS]". An IPv6 address needs brackets before ":SLOTS". Slots is 0 if
// text does not give it.
func parseEntry(text string) (Entry, error) {
	user, host := splitUser(text)

	var slots string
	hasSlots := false
	if _, err := netip.ParseAddr(host); err != nil {
		if colon := strings.LastIndexByte(host, ':'); colon > strings.LastIndexByte(host, ']') {
			slots = host[colon+1:]
			hasSlots = true
			host = host[:colon]
		}
	}
	if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
	}

	entry := Entry{Name: user + host}
	_, notAddress := netip.ParseAddr(host)
	strayColon := notAddress != nil && strings.Contains(host, ":")
	if !hostName.MatchString(entry.Name) || strayColon {
		return Entry{}, fmt.Errorf("invalid host %q, want [USER@]HOST[:SLOTS]", text)
	}
	if !hasSlots {
		return entry, nil
	}

	var err error
	entry.Slots, err = parseSlots(slots)
	return entry, err
}

// splitUser splits "USER@HOST" after the last "@". user is "" if there is none.
func splitUser(name string) (user, host string) {
	start := strings.LastIndexByte(name, '@') + 1
	return name[:start], name[start:]
}

func parseSlots(text string) (int, error) {
	slots, err := strconv.Atoi(text)
	if err != nil || slots < 1 || slots > ranks.Max {
		return 0, fmt.Errorf("invalid number of slots %q, want 1 to %d", text, ranks.Max)
	}
	return slots, nil
}

// add adds e, with one slot if it has none. The slots of a repeated host go to its first entry.
// This host may be repeated under another name.
func (l Layout) add(e Entry) Layout {
	e.Slots = max(e.Slots, 1)
	isSame := func(earlier Entry) bool { return earlier.Name == e.Name }
	if e.IsLocal() {
		isSame = Entry.IsLocal
	}

	i := slices.IndexFunc(l, isSame)
	if i < 0 {
		return append(l, e)
	}
	l[i].Slots += e.Slots
	return l
}

// Slots returns the number of slots of all hosts.
func (l Layout) Slots() int {
	total := 0
	for _, e := range l {
		total += e.Slots
	}
	return total
}

// Prefix returns the hosts and the slots that the first n ranks take.
func (l Layout) Prefix(n int) Layout {
	var prefix Layout
	for _, e := range l {
		e.Slots = min(e.Slots, n)
		if e.Slots > 0 {
			prefix = append(prefix, e)
		}
		n -= e.Slots
	}
	return prefix
}

// Locate returns the index of the host of rank, and the rank's index within that host. rank must be less
// than l.Slots().
func (l Layout) Locate(rank int) (host, localRank int) {
	for rank >= l[host].Slots {
		rank -= l[host].Slots
		host++
	}
	return host, rank
}
