/*
 * A SPIN model of the protocol in docs/internals/shared-config.md, without `--force`.
 *
 * Every step involves an arbitrary node or set of nodes. That covers crashes, restarts, partitions
 * in any direction, and lost, late or repeated messages: a node that is down or unreachable is not
 * selected, and all of its state is on disk. A proposer that crashes sends no further requests.
 *
 * A membership change installs an arbitrary set of voters. That covers joins, graceful stops and
 * `forget`, whatever the proposer's member list contains.
 *
 * Each of these macros replaces one rule with an unsafe one, and must cause a violation:
 *
 *   MAJORITY_OF_RUNNING   An apply needs only the members that have not stopped.
 *   FORGET_ALONE          A node removes voters without a quorum.
 *   KEEP_ID_AFTER_WIPE    A node that has lost its disk votes under its previous ID.
 *   IGNORE_VOTES          A proposer does not complete the value that an earlier round left behind.
 */

#ifndef NODES
#define NODES 3 /* At most 4. */
#endif
#ifndef ROUNDS
#define ROUNDS 4 /* At most 7. */
#endif
#ifndef WIPES
#define WIPES 2 /* The number of disks that can be lost. */
#endif

#define ALL       ((1 << NODES) - 1)
#define BIT(n)    (1 << (n))
#define HAS(s, n) (((s) >> (n)) & 1)
#define COUNT(s)  (HAS(s, 0) + HAS(s, 1) + HAS(s, 2) + HAS(s, 3))

/*
 * Rounds are numbered from 1, and the number is also the ballot. Decisions and revisions are named
 * after the round that first proposed them, so a higher name is more recent. 0 means none.
 */
typedef Revision { byte number; byte lineage } /* The lineage includes the revision itself. */
typedef Decision { byte index; byte voters; byte head }
typedef Round    { byte base; byte value; byte accepted_by }
typedef Acceptor { byte decision; byte promised; byte ballot; byte value }

Revision revision[ROUNDS + 1];
Decision decision[ROUNDS + 1];
Round    round[ROUNDS + 1];
Acceptor node[NODES];

byte rounds;       /* The number of rounds so far. */
byte chosen = 1;   /* The set of decisions that have taken effect. Any node can learn any of them. */
byte acknowledged; /* The set of revisions whose apply has succeeded. */
byte wiped;        /* The set of voter IDs whose disk is lost. */

/* Arguments and temporaries of one step. They are 0 between steps. */
byte n, r, d, i, j, group, voters, best, winner;

#define HEAD(d)    decision[d].head
#define VOTERS(d)  decision[d].voters
#define LINEAGE(d) revision[HEAD(d)].lineage
#define RANK(d)    ((revision[HEAD(d)].number * 8 + HEAD(d)) * 64 + decision[d].index * 8 + (d))

/* More than half of the voters, or exactly half if all others have been replaced. */
#define IS_QUORUM(s, d) (2 * COUNT(s) > COUNT(VOTERS(d)) || \
    (d) != 0 && 2 * COUNT(s) == COUNT(VOTERS(d)) && (VOTERS(d) & ~(s) & ~wiped) == 0)

/* Whether a node that learns `b` after `a` loses an acknowledged revision to an older one. */
#define REVERTS(a, b) (RANK(b) > RANK(a) && (acknowledged & LINEAGE(a) & ~LINEAGE(b)) >> HEAD(b))

inline pick(variable, low, high) {
    variable = low;
    do
    :: variable < high -> variable++
    :: break
    od;
    skip
}

inline reset(acceptor, known) {
    node[acceptor].decision = known;
    node[acceptor].promised = 0;
    node[acceptor].ballot = 0;
    node[acceptor].value = 0
}

/* Every request carries the decision `d` that it builds on. */
inline learn(acceptor) {
    if
    :: RANK(d) > RANK(node[acceptor].decision) -> reset(acceptor, d)
    :: else
    fi
}

/* Phase 1 of Paxos: `group` promises, and the proposer selects the value to follow decision `d`. */
inline prepare() {
    for (i : 0 .. NODES - 1) {
        /* A voter with a newer decision does not promise. */
        group = (HAS(group, i) && RANK(node[i].decision) > RANK(d) -> 0 : group)
    }
    if
    :: IS_QUORUM(group, d) ->
        rounds++;
        round[rounds].base = d;
        round[rounds].value = rounds;
        for (i : 0 .. NODES - 1) {
            if
            :: HAS(group, i) ->
                learn(i);
                node[i].promised = rounds;
#ifndef IGNORE_VOTES
                if
                :: node[i].ballot > best -> best = node[i].ballot; round[rounds].value = node[i].value
                :: else
                fi
#endif
            :: else
            fi
        }
    :: else
    fi
}

/* Phase 2 of Paxos: voter `n` receives the value of round `r`. Sets `winner` if it is chosen. */
inline accept() {
    learn(n);
    if
    :: node[n].decision == d && node[n].promised <= r ->
        node[n].promised = r;
        node[n].ballot = r;
        node[n].value = round[r].value;
        round[r].accepted_by = round[r].accepted_by | BIT(n);
        if
        :: IS_QUORUM(round[r].accepted_by, d) ->
            winner = (HAS(chosen, round[r].value) -> 0 : round[r].value);
            /* The count no longer matters, and one value for it saves states. */
            round[r].accepted_by = ALL
        :: else
        fi
    :: else
    fi
}

/*
 * Makes `winner` the successor of decision `d`: a new revision if `voters` is 0, or else a membership
 * change. Paxos never inspects a value, so the model selects the contents only now.
 */
inline choose() {
    decision[winner].index = decision[d].index + 1;
    HEAD(winner) = (voters == 0 -> winner : HEAD(d));
    VOTERS(winner) = (voters == 0 -> VOTERS(d) : voters);
    if
    :: voters == 0 ->
        revision[winner].number = revision[HEAD(d)].number + 1;
        revision[winner].lineage = LINEAGE(d) | BIT(winner);
#ifndef MAJORITY_OF_RUNNING
        /* A revision builds on every revision that was acknowledged before it. */
        assert((acknowledged & ~LINEAGE(winner)) == 0);
#endif
        acknowledged = acknowledged | BIT(winner)
    :: else
    fi;
    chosen = chosen | BIT(winner);
    for (i : 1 .. ROUNDS) {
#if !defined(MAJORITY_OF_RUNNING) && !defined(FORGET_ALONE)
        /* The decisions form one chain. */
        assert(!HAS(chosen, i) || i == winner || decision[i].index != decision[winner].index);
#endif
        for (j : 1 .. ROUNDS) {
            /* An acknowledged revision is never replaced by an older one. */
            assert(!(HAS(chosen, i) && HAS(chosen, j) && REVERTS(i, j)))
        }
    }
    winner = 0
}

active proctype cluster() {
    /* The first decision needs a majority of the nodes that are expected to form the cluster. */
    VOTERS(0) = ALL;
    do
    :: atomic {
        if
#ifdef MAJORITY_OF_RUNNING
        :: rounds < ROUNDS -> /* Node `n` runs an apply while all others are stopped. */
            pick(n, 0, NODES - 1);
            d_step { rounds++; winner = rounds; d = node[n].decision; choose(); reset(n, rounds) }
#else
        :: rounds < ROUNDS -> /* An apply or a membership change starts. */
            pick(d, 0, rounds);
            if
            :: HAS(chosen, d) ->
                pick(group, 1, VOTERS(d));
                if
                :: (group & ~VOTERS(d) | group & wiped) == 0 -> d_step { prepare(); skip }
                :: else
                fi
            :: else
            fi
        :: rounds > 0 -> /* A request to accept arrives, possibly late. */
            pick(r, 1, rounds);
            pick(n, 0, NODES - 1);
            d_step {
                d = round[r].base;
                if
                :: HAS(VOTERS(d) & ~wiped, n) -> accept()
                :: else
                fi
            }
#endif
#ifdef FORGET_ALONE
        :: rounds < ROUNDS -> /* Node `n` forgets all others. */
            pick(n, 0, NODES - 1);
            d_step { rounds++; winner = rounds; d = node[n].decision; voters = BIT(n); choose() }
#endif
        :: COUNT(wiped) < WIPES -> /* A disk is lost. Its host can join again under another ID. */
            pick(n, 0, NODES - 1);
            d_step {
#ifndef KEEP_ID_AFTER_WIPE
                wiped = wiped | BIT(n);
#endif
                reset(n, 0)
            }
        fi;
        if
        :: winner != 0 -> pick(voters, 0, ALL); d_step { choose() }
        :: else
        fi;
        d_step { n = 0; r = 0; d = 0; i = 0; j = 0; group = 0; voters = 0; best = 0 }
    }
    od
}
