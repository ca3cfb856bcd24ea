using Skein.Core.Numerics;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Gives each rank its own random numbers. Without this, ranks that seed LibTorch identically to get equal initial parameters would also
/// draw identical dropout masks.
/// </summary>
/// <remarks>
/// Ranks that shard one replica still share their random numbers. With or without this class, losses with dropout depend on the world size.
/// The seeds of compression, gossip graphs and partitions must be equal on all ranks.
/// </remarks>
public static class RankGenerator
{
    /// <summary>
    /// Seeds the generators of the CPU and the GPUs from <paramref name="seed"/> and the rank. Call it after creating the model. Ranks that
    /// hold parts of one model replica get the same sequence. The result is reproducible for the same seed and number of ranks.
    /// </summary>
    /// <param name="strategy">The strategy that supplies the rank (<see cref="Strategy.Rank"/>).</param>
    /// <param name="seed">The same on every rank.</param>
    public static void Seed(Strategy strategy, long seed)
    {
        ArgumentNullException.ThrowIfNull(strategy);
        Seed(strategy.Rank, seed);
    }

    /// <summary>Seeds the generators with one of a seed's streams.</summary>
    internal static void Seed(int stream, long seed)
    {
        var mixed = new SplitMix64(seed, stream);
        // TorchSharp accepts no negative seed.
        DeviceGenerator.SeedAll((long)(mixed.NextDouble() * (1L << 53)));
    }

    /// <summary>
    /// Returns this rank's generator state for a checkpoint. A resume with another number of ranks or stages reseeds instead.
    /// </summary>
    internal static StateTensor State(Strategy strategy)
    {
        Tensor state = random.get_rng_state().DetachFromDisposeScope();
        // Without a group, rank 0 saves for the whole job. Another rank saves only after a failure.
        int ranks = strategy.Others.Groups.Count > 0 || strategy.Rank > 0 ? strategy.WorldSize : 1;
        var placement = new Placement(TensorSlice.Whole(state.shape), StateRule.Dropped, strategy.Rank, ranks);
        return new StateTensor("random", strategy.Layout.StageName, state, placement)
        {
            Restored = () => DeviceGenerator.RestoreAll(state),
        };
    }
}
