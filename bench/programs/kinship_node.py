"""One kinship node as a program: `python kinship_node.py PRESET NAME BIND SEED,SEED...` prints the states of members.

kinship is installed in a Python environment of its own, so this program imports nothing of ZephyrCache. Each line has a
state and the name of a member.
"""

import sys

import kinship
import kinship.blocking

STATES = {
    kinship.MemberJoined: "alive",
    kinship.MemberRecovered: "alive",
    kinship.MemberSuspect: "suspect",
    kinship.MemberDead: "dead",
    kinship.MemberLeft: "left",
}


def main() -> None:
    """Join the cluster, and print states until the process is killed."""
    preset, name, bind, seeds = sys.argv[1:]
    make = {"lan": kinship.Config.lan, "local": kinship.Config.local}[preset]
    # Encryption is off, because it costs only microseconds. All other settings are those of the preset.
    config = make(name=name, bind=bind, seeds=seeds.split(","), insecure_plaintext=True)
    cluster = kinship.blocking.Cluster(config).start()
    events = cluster.events()
    for member in cluster.members():
        print(member.state.name.lower(), member.name, flush=True)
    for event in events:
        state = STATES.get(type(event))
        if state is not None:
            print(state, event.member.name, flush=True)


if __name__ == "__main__":
    main()
