package counters

import "slices"

// The meanings that congestion does not explain.
const (
	retryErrors  = "retry limit exceeded errors"
	linkFailures = "link failures"
	corruption   = "corrupted packets; check cables and transceivers"
)

// IsFault reports whether an increase of the named counter indicates a faulty link.
func IsFault(name string) bool {
	for _, kind := range kinds {
		if slices.Contains(kind.names, name) {
			return kind.meaning == retryErrors || kind.meaning == linkFailures || kind.meaning == corruption
		}
	}
	return false
}

// kinds groups the error and congestion counters by meaning, most severe first. The names come from
// the Linux TCP stack and the mlx5, mlx4, bnxt_re, irdma, efa, hns, mana, ionic and rxe drivers.
// Traffic counters and application errors are omitted.
var kinds = []struct {
	meaning string
	names   []string
}{
	{retryErrors, []string{
		"req_transport_retries_exceeded", "req_rnr_retries_exceeded", "sq_num_tree", "sq_num_rree", "max_retry_exceeded",
		"unresponsive_remote_events", "requester_retries_exceeded", "requester_rnr_nak_retries_exceeded",
		"req_tx_retry_excd_err", "retry_exceeded_err", "retry_rnr_exceeded_err"}},
	{linkFailures, []string{"link_downed", "link_error_recovery"}},
	{"ACK timeouts", []string{
		"local_ack_timeout_err", "sq_num_to", "to_retransmits", "RTO", "retrans_timeout_events", "requester_timeout",
		"tx_rdma_ack_timeout", "TCPTimeouts"}},
	{"retransmissions", []string{
		"roce_adp_retrans", "RetransSegs", "tcpRetransSegs", "retrans_pkts", "tx_rdma_retx_pkts", "completer_retry_err",
		"TCPFastRetrans", "TCPSlowStartRetrans", "TCPLossProbeRecovery"}},
	{"sequence error NAKs received", []string{
		"packet_seq_err", "implied_nak_seq_err", "sq_num_oos", "seq_err_naks_rcvd", "Nak Sequence Error",
		"Nak Sequence Error Implied", "requester_oos_nak", "requester_implicit_nak", "req_rx_pkt_seq_err",
		"req_rx_impl_nak_seq_err", "rcvd_seq_err"}},
	{"packets received out of sequence", []string{
		"out_of_sequence", "rq_num_oos", "oos_drop_count", "Rcvd Out of order packets", "responder_oos", "resp_rx_outouf_seq",
		"out_of_seq_request", "TCPOFOQueue"}},
	{"duplicate requests", []string{
		"duplicate_request", "rq_num_dup", "dup_req", "responder_dup_request", "resp_rx_dup_request"}},
	{"receiver-not-ready (RNR) events", []string{
		"rnr_nak_retry_err", "out_of_buffer", "sq_num_rnr", "rq_num_rnr", "rnr_naks_rcvd", "rx_out_of_buffer", "RNR received",
		"RNR sent", "requester_rnr_nak", "responder_rnr_nak", "req_rx_rnr_retry_err", "resp_rx_outof_buf", "rcvd_rnr_err",
		"send_rnr_err"}},
	{"congestion notifications (CNPs) received", []string{
		"rp_cnp_handled", "cnpHandled", "rx_cnp_pkts", "rx_cnp_pkt", "received_cnps", "rx_rdma_cnp_pkts"}},
	{"congestion notifications (CNPs) sent",
		[]string{"np_cnp_sent", "cnpSent", "np_cnp_pkts", "tx_cnp_pkts", "tx_cnp_pkt", "tx_rdma_cnp_pkts"}},
	{"ECN-marked packets", []string{
		"np_ecn_marked_roce_packets", "RxECNMrkd", "rx_ecn_marked_pkts", "rx_rdma_ecn_pkts", "InCEPkts"}},
	{"transmit wait ticks", []string{"port_xmit_wait"}},
	{"packets dropped", []string{
		"port_xmit_discards", "excessive_buffer_overrun_errors", "rx_roce_discards",
		"rx_drops", "ip4InDiscards", "ip6InDiscards"}},
	{corruption, []string{
		"symbol_error", "port_rcv_errors", "port_rcv_remote_physical_errors", "local_link_integrity_errors",
		"rx_icrc_encapsulated", "rx_roce_errors", "CRC errors", "rx_err_pkt", "InErrs"}},
}
