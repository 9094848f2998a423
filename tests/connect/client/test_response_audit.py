"""Responses for which ``permit`` was not called."""

from lictor.connect.client.response_audit import UNKNOWN_STATUS, ResponseAudit


def frame(kind, payload=b""):
    return len(payload).to_bytes(3) + bytes([kind, 0, 0, 0, 0, 0]) + payload


def test_pipelined_requests_have_a_permit_each():
    audit = ResponseAudit()
    audit.read()
    audit.permitted()
    audit.permitted()
    assert [audit.unpermitted(b"HTTP/1.1 200 OK\r\n\r\n") for _ in range(2)] == [None, None]
    audit.read()
    assert audit.unpermitted(b"HTTP/1.1 101 Switching Protocols\r\n\r\n") == 101


def test_a_server_may_ask_for_the_body_and_refuse_a_malformed_request():
    audit = ResponseAudit()
    audit.read()
    for data in (b"HTTP/1.1 100 Continue\r\n\r\n", b"HTTP/1.0 400 Bad Request\r\n\r\n", b"why"):
        assert audit.unpermitted(data) is None


def test_anything_else_before_the_first_permit_is_a_response():
    assert ResponseAudit().unpermitted(b"HTT") == UNKNOWN_STATUS


def test_http2_may_send_control_frames_before_the_first_permit():
    settings, headers = frame(4, b"\0\3\0\0\0\1"), frame(1, b"\x88")
    for has_permit in (True, False):
        audit = ResponseAudit()
        assert audit.unpermitted(settings[:11]) is None
        assert audit.unpermitted(settings[11:] + frame(4)) is None
        if has_permit:
            audit.permitted()
        assert audit.unpermitted(frame(6, bytes(8)) + headers) == (None if has_permit else 0)
