/* The quorum lease (chapter "Quorum lease") for three nodes with one vote each.
 *
 *     spin -a lease.pml && gcc -O1 -DSAFETY -DNOREDUCE -o pan pan.c && ./pan -m100000
 *
 * `spin -DNO_WITHHOLDING -a lease.pml` removes one rule, and `spin -DNO_WITHHOLDING -t -p lease.pml` replays the
 * counterexample that pan then finds. tests/protocol/test_lease_model.py lists the switches.
 *
 * -DWIDE adds the rings of B alone and of C alone, and lets B grant a pause too. That takes several times as long.
 *
 * Time is discrete, and timers count down to 0. Any packet can be lost, and DELAYS packets can be delayed for any time.
 * The failure detector is arbitrary: any set of nodes can start a ring at any time, and each member installs it later
 * or never.
 *
 * The nodes are symmetric, so the model gives them roles: A is left behind in an old ring, and B claims quorum in a
 * newer ring without A. Three simplifications only add behaviour: the grants that B holds never expire, nobody
 * withholds a vote from A, and a promise starts when A asks for it, not when the request arrives.
 */

#ifndef RINGS
#define RINGS 3 /* attempts to form a ring after the first one; the last attempt is that of B and C */
#endif
#ifndef RESTARTS
#define RESTARTS 1
#endif
#ifndef DELAYS
#define DELAYS 1
#endif
#ifndef EVENTS
#define EVENTS 4 /* attempts, restarts and delays together */
#endif
#define LEASE 1
#define PAUSE 2 /* the length of a grant that covers an announced pause */

#define A 0
#define B 1
#define C 2
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define RAISE(variable, value) variable = (variable < (value) -> (value) : variable)

/* Ring r has the number 2r. A restarted node's stored number, 2r + 1, lies above that of its last ring. */
#define NUMBER(ring) (2 * (ring))
#define NO_RING (RINGS + 1)

byte rings, restarts, delays;
byte members[RINGS + 2];
byte installed[3];
byte tried[3];  /* the newest ring that the node has committed to */
byte failed[3]; /* members of the installed ring that it has given up */
byte gathering; /* the set of nodes that have abandoned the ring they tried */
bit forfeited[2];

byte held[3];        /* by A, from each grantor */
byte since[3];       /* the ring since which each grantor has been with A */
byte stays;          /* the nodes that come to the ring that A tries from A's installed ring */
byte promised[3];    /* to A, by each grantor */
byte promised_in[3]; /* a ring number */
byte withheld;       /* the votes that B does not count */
byte tried_withheld; /* the same for the ring that B tries, from the commit token */

bit c_withholds, c_tried_withholds; /* C's own view of the same */

/* The delayed packet */
mtype = { heartbeat, token, release };
mtype kind;
byte peers; /* its grantors */
byte ring;  /* of a grant; the ring number that a release states */
byte left;  /* the rest of the grant */

#define RING_OF(n) members[installed[n]]
#define OPERATIONAL(n) (installed[n] == tried[n] && !HAS(gathering, n))
#define OWES(g, set) (promised[g] && !HAS(set, A))
/* One event is reserved for the ring of B and C, without which there is no overlap. */
#define B_AND_C (BIT(B) | BIT(C))
#define RESERVED (RING_OF(B) != B_AND_C && members[tried[B]] != B_AND_C)
#define MAY(used, limit) (used < limit && rings + restarts + delays + RESERVED < EVENTS)

/* Holders */

#ifdef NO_DISCOUNT
#define VIEW(n) RING_OF(n)
#else
#define VIEW(n) (RING_OF(n) & ~failed[n])
#endif
#define A_CLAIMS (!forfeited[A] && (held[B] && HAS(VIEW(A), B) || held[C] && HAS(VIEW(A), C)))
#define B_COUNTS(g) (HAS(VIEW(B), g) && (!HAS(withheld, g) || g == B && !OWES(B, RING_OF(B))))
#define B_CLAIMS (!forfeited[B] && B_COUNTS(A) + B_COUNTS(B) + B_COUNTS(C) >= 2)

/* [LEASE-1]. B's ring has to be the newer one: a newcomer may claim quorum beside a member that has yet to install the
 * merged ring. */
#define OVERLAP (A_CLAIMS && B_CLAIMS && installed[B] > installed[A] && !HAS(RING_OF(B), A))

#ifdef NO_RING_IN_GRANT
#define IS_CURRENT(g, r) true
#else
#define IS_CURRENT(g, r) (r >= since[g])
#endif
#define ACCEPTS(g, how, r) (how == token -> r == installed[A] && OPERATIONAL(A) : IS_CURRENT(g, r))

inline hold(how, grantors, r, length) {
    RAISE(held[B], HAS(grantors & RING_OF(A), B) && ACCEPTS(B, how, r) -> length : 0);
    RAISE(held[C], HAS(grantors & RING_OF(A), C) && ACCEPTS(C, how, r) -> length : 0)
}

/* Grantors */

inline promise(g, condition, length, r) {
    RAISE(promised[g], condition -> length : 0);
    RAISE(promised_in[g], condition -> NUMBER(r) : 0)
}

/* All members of a ring handle its token. */
inline rotate(r) {
#ifndef NO_TOKEN_PROMISE
    promise(B, HAS(members[r], A) && HAS(members[r], B), LEASE, r);
    promise(C, HAS(members[r], A) && HAS(members[r], C), LEASE, r);
#endif
    skip
}

#ifdef NO_RING_IN_RELEASE
#define RELEASES(g, stated) true
#else
#define RELEASES(g, stated) (stated >= promised_in[g])
#endif

inline end_promise(g, stated) {
    if
    :: RELEASES(g, stated) -> promised[g] = 0; promised_in[g] = 0
    :: else
    fi
}

#ifdef NO_GRANT_CHECK
#define IS_FREE(g) true
#else
#define IS_FREE(g) (g != C || !c_withholds || !OWES(g, RING_OF(g)))
#endif
#ifdef NO_EXCLUSION_CHECK
#define MAY_GRANT(g, holder) (HAS(RING_OF(g), holder) && IS_FREE(g))
#else
#define MAY_GRANT(g, holder) (HAS(RING_OF(g) & ~failed[g], holder) && IS_FREE(g))
#endif
#ifdef NO_PAUSE_PROMISE
#define PROMISED(length) LEASE
#else
#define PROMISED(length) length
#endif

/* The network and the clock */

inline delay(how, grantors, r, length) {
    delays++; kind = how; peers = grantors; ring = r; left = length
}

inline drop() {
    kind = 0; peers = 0; ring = 0; left = 0
}

#define COUNT_DOWN(timer) timer = (timer -> timer - 1 : 0)

inline tick() {
#ifndef NO_EXPIRY
    COUNT_DOWN(held[B]); COUNT_DOWN(held[C]);
#endif
#ifndef NO_REQUEST_TIME
    COUNT_DOWN(left);
#endif
    COUNT_DOWN(promised[B]); COUNT_DOWN(promised[C])
}

/* Membership */

#define MAY_JOIN(n, set) (!HAS(set, n) || !(failed[n] & set))
#define MAY_TRY(set) (set == B_AND_C -> rings < RINGS && rings + restarts + delays < EVENTS : MAY(rings, RINGS - 1))
#define MAY_FORM(set) (MAY_TRY(set) && MAY_JOIN(A, set) && MAY_JOIN(B, set) && MAY_JOIN(C, set))
#define WITHHOLDS(g, set) (HAS(set, g) && OWES(g, set) -> BIT(g) : 0)
#define STAYS(g, set) (HAS(set, g) && installed[g] == installed[A] && installed[A] != NO_RING -> BIT(g) : 0)
#define PASSES(n, r) (!HAS(members[r], n) || tried[n] == r && !HAS(gathering, n))
#define CIRCULATES(r) (PASSES(A, r) && PASSES(B, r) && PASSES(C, r))

inline commit(n, set) {
    tried[n] = (HAS(set, n) -> rings : tried[n]);
    failed[n] = (HAS(set, n) -> RING_OF(n) & ~set : failed[n])
}

/* The commit token goes round, and then the token of the recovery. */
inline form(set) {
    rings++;
    members[rings] = set;
#ifndef NO_WITHHOLDING
    tried_withheld = (HAS(set, B) -> WITHHOLDS(B, set) | WITHHOLDS(C, set) : tried_withheld);
#endif
    c_tried_withholds = (HAS(set, C) -> OWES(C, set) : c_tried_withholds);
    stays = (HAS(set, A) -> STAYS(B, set) | STAYS(C, set) : stays);
    commit(A, set); commit(B, set); commit(C, set);
    gathering = gathering & ~set;
    rotate(rings)
}

inline keep_grant(g, r) {
    held[g] = (HAS(stays & RING_OF(A), g) -> held[g] : 0);
    since[g] = (HAS(stays & RING_OF(A), g) -> since[g] : (HAS(RING_OF(A), g) -> r : 0))
}

inline install(n, r) {
    installed[n] = r;
    failed[n] = 0;
    if
    :: n == A ->
        forfeited[A] = 0;
        keep_grant(B, r); keep_grant(C, r); stays = 0
    :: n == B -> forfeited[B] = 0; withheld = tried_withheld; tried_withheld = 0
    :: n == C -> c_withholds = c_tried_withholds && r != NO_RING; c_tried_withholds = 0
    fi
}

inline restart(n) {
    restarts++;
    gathering = gathering | BIT(n);
    install(n, NO_RING);
    if
    :: n == A && kind != release -> drop() /* it does not know the heartbeats that it sent before */
    :: n != A ->
#if defined(NO_RESTART_WAIT)
        promised[n] = 0;
#elif defined(NO_STORED_PAUSE)
        promised[n] = LEASE;
#else
        RAISE(promised[n], LEASE); /* the stored bound covers all outstanding promises */
#endif
        promised_in[n] = NUMBER(tried[n]) + 1
    :: else
    fi
}

#define IN_USE(n, r) (installed[n] == r || tried[n] == r)
#define FORGET(r) members[r] = (IN_USE(A, r) || IN_USE(B, r) || IN_USE(C, r) -> members[r] : 0)

/* After every step. Forgetting rings and expired packets keeps the state space small. */
inline check() {
    FORGET(1); FORGET(2);
#ifndef NO_FORFEIT
    forfeited[A] = !OPERATIONAL(A) && !A_CLAIMS;
    forfeited[B] = !OPERATIONAL(B) && !B_CLAIMS;
#endif
    if
    :: kind != release && !left -> drop()
    :: else
    fi;
    assert(!OVERLAP)
}

#define STEP(guard, action) :: d_step { guard -> action; check() }
#define MAY_DELAY (!kind && MAY(delays, DELAYS))

#define HEARTBEAT(g, length) \
    STEP(MAY_GRANT(g, A), \
         promise(g, true, PROMISED(length), installed[g]); hold(heartbeat, BIT(g), installed[g], length)) \
    STEP(MAY_GRANT(g, A) && MAY_DELAY, \
         promise(g, true, PROMISED(length), installed[g]); delay(heartbeat, BIT(g), installed[g], length))

#define RELEASE(g, guard, stated, then) \
    STEP(guard, end_promise(g, stated); then) \
    STEP(guard && MAY_DELAY, delay(release, g, stated, 0); then)

#define GRANTOR(g) \
    HEARTBEAT(g, LEASE) \
    STEP(HAS(VIEW(A), g), failed[A] = failed[A] | BIT(g); gathering = gathering | BIT(A)) \
    RELEASE(g, HAS(failed[A], g), NUMBER(tried[A]), skip)                /* a join that excludes the grantor */ \
    RELEASE(g, installed[A] % NO_RING, NUMBER(installed[A]) - 1, skip)   /* a packet of a newer ring */ \
    RELEASE(g, MAY(restarts, RESTARTS), NUMBER(tried[A]), restart(A))    /* a leave or last will */

#define NODE(n) \
    STEP(installed[n] != tried[n] && !HAS(gathering, n), install(n, tried[n])) \
    STEP(MAY(restarts, RESTARTS), restart(n))

#define FORM(set) STEP(MAY_FORM(set), form(set))

active proctype cluster() {
    d_step { members[0] = 7; rotate(0) }
    do
    STEP(true, tick())
    FORM(1) FORM(3) FORM(5) FORM(6) FORM(7)
    NODE(A) NODE(B) NODE(C)
    GRANTOR(B) GRANTOR(C)
    HEARTBEAT(C, PAUSE)
#ifdef WIDE
    HEARTBEAT(B, PAUSE) FORM(2) FORM(4)
#endif
    STEP(CIRCULATES(tried[A]), rotate(tried[A]); hold(token, members[tried[A]], tried[A], LEASE))
    STEP(CIRCULATES(tried[A]) && MAY_DELAY, rotate(tried[A]); delay(token, members[tried[A]], tried[A], LEASE))
    STEP(HAS(withheld, C) && MAY_GRANT(C, B) && installed[C] >= installed[B], withheld = withheld & ~BIT(C))
    STEP(kind == heartbeat || kind == token, hold(kind, peers, ring, left); drop())
    STEP(kind == release, end_promise(peers, ring); drop())
    od
}
