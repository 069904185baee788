/* The witness protocol (25-witness.md): two nodes, each with a count of the writes on its disk.
 *
 * Checked: a node that counts the witness's vote is the recorded holder and has every acknowledged write ([WIT-1]).
 * Every request stays in the network for ever, so it can arrive late, repeatedly or never. Any reply can be lost, and a
 * node can restart at any time. Rings and the quorum lease are left to lease.pml; changes of voters and takeovers are not
 * modelled. Each NO_ switch removes one rule.
 */

#define NUMBERS 3
#define WRITES 2
#define NOBODY 2
#define IDLE 0
#define CLAIM 1
#define RELEASE 2

byte number, holder = NOBODY;  /* the record */
byte acknowledged;
byte disk[2];
bool holds[2];

/* Bit n is set if the node has sent such a request with the record number n. */
byte claims[2], releases[2];

inline serve(action, expected) {
    ok = (number < NUMBERS
#ifndef NO_EXCLUSION
        && holder != 1 - _pid
#endif
#ifndef NO_COMPARE
        && expected == number
#endif
        );
    if
    :: ok -> number++; holder = (action == CLAIM -> _pid : NOBODY)
    :: else
    fi
}

active [2] proctype node() {
    byte known, pending, old;
    bool recorded, ok, won;

    do
    /* A poll. It abandons the pending request. */
    :: atomic {
        known = number; recorded = holder == _pid; pending = IDLE; won = false;
#ifdef NO_NEW_CLAIM
        holds[_pid] = recorded
#endif
    }
    :: atomic { pending == IDLE -> pending = CLAIM; claims[_pid] = claims[_pid] | 1 << known }
    :: atomic {
        (pending == IDLE && recorded
#ifndef NO_CATCH_UP
            && disk[1 - _pid] == disk[_pid]
#endif
        ) ->
#ifndef NO_STOP_BEFORE_RELEASE
        holds[_pid] = false;
#endif
        pending = RELEASE; releases[_pid] = releases[_pid] | 1 << known
    }
    /* The witness serves the pending claim, and the reply arrives later. */
    :: atomic { pending == CLAIM && !won -> serve(CLAIM, known); won = ok; ok = false }
    :: atomic { won -> holds[_pid] = true; recorded = true; known++; pending = IDLE; won = false }
    /* The witness defers the claim ([WIT-14]), whatever the stakes. A copy of it can still be served later. */
    :: atomic { pending == CLAIM && !won && holder == NOBODY -> known = number; recorded = false; pending = IDLE }
    /* The witness serves any request that was ever sent, and the reply is lost. */
    :: atomic {
        select(old : 0 .. NUMBERS);
        if
        :: claims[_pid] & 1 << old -> serve(CLAIM, old)
        :: releases[_pid] & 1 << old -> serve(RELEASE, old)
        :: skip
        fi;
        old = 0; ok = false
    }
    /* A write on one disk, catching up, and a restart. */
    :: atomic { holds[_pid] && acknowledged < WRITES -> disk[_pid]++; acknowledged++ }
    :: atomic { disk[_pid] < disk[1 - _pid] -> disk[_pid]++ }
    :: atomic { holds[_pid] = false; recorded = false; known = 0; pending = IDLE; won = false }
    :: assert(!holds[_pid] || (holder == _pid && disk[_pid] == acknowledged))
    od
}
