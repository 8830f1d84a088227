"""The table of failed contacts."""

from zephyr.system.contacts import ADDRESSES_MAX, KEPT_S, FailedContacts, Failure


def test_a_series_ends_with_a_success_another_cause_or_a_long_pause():
    contacts = FailedContacts()
    for address in "abcd":
        contacts.add(address, "closed", 0)
    contacts.forget("b")
    contacts.add("a", "closed", 5)
    contacts.add("b", "closed", 5)
    contacts.add("c", "silent", 5)
    contacts.add("d", "closed", KEPT_S)
    assert [failure.first_s for failure in contacts.recent(KEPT_S).values()] == [0, 5, 5, KEPT_S]
    assert contacts.recent(KEPT_S + 5) == {"d": Failure("closed", KEPT_S, KEPT_S)}


def test_many_senders_displace_the_one_that_failed_longest_ago():
    contacts = FailedContacts()
    for number in range(2 * ADDRESSES_MAX):
        contacts.add(str(number), "plaintext", 0)
        contacts.add("member", "plaintext", 0)
    assert len(contacts.recent(0)) == ADDRESSES_MAX
    assert "member" in contacts.recent(0)
