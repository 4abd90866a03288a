// This file compiles only if abi.h matches the libibverbs header.
#include <infiniband/verbs.h>
#include "../abi.h"

// A field has the same offset in our struct and in theirs.
#define SAME(ours, our_field, theirs, their_field) \
	_Static_assert(offsetof(struct ours, our_field) == offsetof(struct theirs, their_field), #ours "." #our_field)
// Our struct is large enough for the library to read or write all of theirs.
#define FITS(ours, theirs) _Static_assert(sizeof(struct ours) >= sizeof(struct theirs), #ours)
// Two constants are equal.
#define VALUE(ours, theirs) _Static_assert((int)(ours) == (int)(theirs), #ours)

SAME(context, device, ibv_context, device);
SAME(context, poll_cq, ibv_context, ops.poll_cq);
SAME(context, req_notify_cq, ibv_context, ops.req_notify_cq);
SAME(context, post_send, ibv_context, ops.post_send);
SAME(context, post_recv, ibv_context, ops.post_recv);
SAME(context, async_fd, ibv_context, async_fd);

SAME(comp_channel, fd, ibv_comp_channel, fd);
SAME(cq, context, ibv_cq, context);
SAME(mr, lkey, ibv_mr, lkey);
SAME(mr, rkey, ibv_mr, rkey);
SAME(qp, context, ibv_qp, context);
SAME(qp, qp_num, ibv_qp, qp_num);

SAME(port_attr, active_mtu, ibv_port_attr, active_mtu);
SAME(port_attr, gid_tbl_len, ibv_port_attr, gid_tbl_len);
SAME(port_attr, max_msg_sz, ibv_port_attr, max_msg_sz);
SAME(port_attr, lid, ibv_port_attr, lid);
SAME(port_attr, link_layer, ibv_port_attr, link_layer);
FITS(port_attr, ibv_port_attr);

SAME(device_attr, max_qp_wr, ibv_device_attr, max_qp_wr);
SAME(device_attr, max_cqe, ibv_device_attr, max_cqe);
FITS(device_attr, ibv_device_attr);

SAME(qp_init_attr, caps, ibv_qp_init_attr, cap);
SAME(qp_init_attr, type, ibv_qp_init_attr, qp_type);
SAME(qp_init_attr, sq_sig_all, ibv_qp_init_attr, sq_sig_all);
FITS(qp_init_attr, ibv_qp_init_attr);

SAME(ah_attr, gid_index, ibv_ah_attr, grh.sgid_index);
SAME(ah_attr, hop_limit, ibv_ah_attr, grh.hop_limit);
SAME(ah_attr, traffic_class, ibv_ah_attr, grh.traffic_class);
SAME(ah_attr, lid, ibv_ah_attr, dlid);
SAME(ah_attr, sl, ibv_ah_attr, sl);
SAME(ah_attr, global, ibv_ah_attr, is_global);
SAME(ah_attr, port, ibv_ah_attr, port_num);

SAME(qp_attr, mtu, ibv_qp_attr, path_mtu);
SAME(qp_attr, rq_psn, ibv_qp_attr, rq_psn);
SAME(qp_attr, dest_qp_num, ibv_qp_attr, dest_qp_num);
SAME(qp_attr, access, ibv_qp_attr, qp_access_flags);
SAME(qp_attr, ah_attr, ibv_qp_attr, ah_attr);
SAME(qp_attr, pkey, ibv_qp_attr, pkey_index);
SAME(qp_attr, max_rd_atomic, ibv_qp_attr, max_rd_atomic);
SAME(qp_attr, max_dest_rd_atomic, ibv_qp_attr, max_dest_rd_atomic);
SAME(qp_attr, min_rnr_timer, ibv_qp_attr, min_rnr_timer);
SAME(qp_attr, port, ibv_qp_attr, port_num);
SAME(qp_attr, timeout, ibv_qp_attr, timeout);
SAME(qp_attr, retry_cnt, ibv_qp_attr, retry_cnt);
SAME(qp_attr, rnr_retry, ibv_qp_attr, rnr_retry);
FITS(qp_attr, ibv_qp_attr);

SAME(sge, lkey, ibv_sge, lkey);
_Static_assert(sizeof(struct sge) == sizeof(struct ibv_sge), "sge");
SAME(recv_wr, num_sge, ibv_recv_wr, num_sge);

SAME(send_wr, opcode, ibv_send_wr, opcode);
SAME(send_wr, flags, ibv_send_wr, send_flags);
SAME(send_wr, remote, ibv_send_wr, wr.rdma.remote_addr);
SAME(send_wr, rkey, ibv_send_wr, wr.rdma.rkey);
FITS(send_wr, ibv_send_wr);

SAME(wc, status, ibv_wc, status);
SAME(wc, opcode, ibv_wc, opcode);
SAME(wc, vendor, ibv_wc, vendor_err);
SAME(wc, bytes, ibv_wc, byte_len);
SAME(wc, qp, ibv_wc, qp_num);
_Static_assert(sizeof(struct wc) == sizeof(struct ibv_wc), "wc");

SAME(async_event, type, ibv_async_event, event_type);

VALUE(WR_SEND, IBV_WR_SEND);
VALUE(WR_RDMA_WRITE, IBV_WR_RDMA_WRITE);
VALUE(SEND_SIGNALED, IBV_SEND_SIGNALED);
VALUE(SEND_INLINE, IBV_SEND_INLINE);
VALUE(ACCESS_LOCAL_WRITE, IBV_ACCESS_LOCAL_WRITE);
VALUE(ACCESS_REMOTE_WRITE, IBV_ACCESS_REMOTE_WRITE);
VALUE(ACCESS_RELAXED_ORDERING, IBV_ACCESS_RELAXED_ORDERING);
VALUE(QPT_RC, IBV_QPT_RC);
VALUE(QPS_INIT, IBV_QPS_INIT);
VALUE(QPS_RTR, IBV_QPS_RTR);
VALUE(QPS_RTS, IBV_QPS_RTS);
VALUE(QPS_ERR, IBV_QPS_ERR);
VALUE(QP_STATE, IBV_QP_STATE);
VALUE(QP_ACCESS_FLAGS, IBV_QP_ACCESS_FLAGS);
VALUE(QP_PKEY_INDEX, IBV_QP_PKEY_INDEX);
VALUE(QP_PORT, IBV_QP_PORT);
VALUE(QP_AV, IBV_QP_AV);
VALUE(QP_PATH_MTU, IBV_QP_PATH_MTU);
VALUE(QP_TIMEOUT, IBV_QP_TIMEOUT);
VALUE(QP_RETRY_CNT, IBV_QP_RETRY_CNT);
VALUE(QP_RNR_RETRY, IBV_QP_RNR_RETRY);
VALUE(QP_RQ_PSN, IBV_QP_RQ_PSN);
VALUE(QP_MAX_QP_RD_ATOMIC, IBV_QP_MAX_QP_RD_ATOMIC);
VALUE(QP_MIN_RNR_TIMER, IBV_QP_MIN_RNR_TIMER);
VALUE(QP_SQ_PSN, IBV_QP_SQ_PSN);
VALUE(QP_MAX_DEST_RD_ATOMIC, IBV_QP_MAX_DEST_RD_ATOMIC);
VALUE(QP_DEST_QPN, IBV_QP_DEST_QPN);
