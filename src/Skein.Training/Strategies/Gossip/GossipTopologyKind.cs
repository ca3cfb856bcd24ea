namespace Skein.Training.Strategies.Gossip;

/// <summary>The shape of the gossip communication graph.</summary>
internal enum GossipTopologyKind
{
    /// <summary>A ring in which each peer has two neighbours.</summary>
    Ring,

    /// <summary>
    /// A two-dimensional torus, as close to square as the number of peers allows. With a prime number of peers, it is a ring.
    /// </summary>
    Grid,

    /// <summary>
    /// An exponential graph: each peer is connected to the peers 1, 2, 4, 8, … ranks away in both directions (Ying et al. 2021,
    /// "Exponential graph is provably efficient for decentralized deep training").
    /// </summary>
    Exponential,

    /// <summary>A connected random graph in which every peer has equally many neighbours.</summary>
    Random,

    /// <summary>Every peer is connected to every other peer.</summary>
    Complete,
}
