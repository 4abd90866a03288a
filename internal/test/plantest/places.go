package plantest

import "github.com/ringo-ccl/ringo/internal/plan/schedule"

// Places returns the places of n ranks that fill the caches and sockets of a host in order.
func Places(n, cachesPerSocket, coresPerCache int) []schedule.Place {
	places := make([]schedule.Place, n)
	for rank := range places {
		cache := rank / coresPerCache
		places[rank] = schedule.Place{Socket: cache / cachesPerSocket, Cache: cache}
	}
	return places
}

// MostMessagesPerPair returns the most chunks that one rank sends to another in p.
func MostMessagesPerPair(p schedule.Plan) int {
	most := 0
	for _, steps := range p.Steps {
		chunks := map[int]int{} // by peer
		for _, s := range steps {
			if s.Op == schedule.Send {
				chunks[s.Peer] += s.Hi - s.Lo
				most = max(most, chunks[s.Peer])
			}
		}
	}
	return most
}
