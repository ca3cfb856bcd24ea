using Skein.Training.Checkpointing;

namespace Skein.Training.Data;

/// <summary>The position in the ranks' streams within an epoch, in batches. The same on all ranks.</summary>
/// <param name="TotalSteps">The step after which it was taken.</param>
/// <param name="Checksum">The sum of the trained batches' checksums, which depends on neither their order nor their rank.</param>
/// <param name="Batches">The number of batches that each rank has trained on.</param>
internal sealed record StreamCursor(long TotalSteps, uint Checksum, long[] Batches)
{
    /// <summary>Returns the cursor in a saved state; null if there is none.</summary>
    public static StreamCursor? Of(TrainingState saved) =>
        saved.Numbers(StateKinds.Stream) is [long steps, long checksum, .. [_, ..] batches] ? new(steps, (uint)checksum, batches) : null;

    public StreamCursor After(long[] batches, uint checksum) =>
        this with { Checksum = Checksum + checksum, Batches = [.. Batches.Zip(batches, static (before, more) => before + more)] };

    /// <summary>Returns how many batches a rank must skip. With another world size, batch i is taken to belong to rank i % size.</summary>
    public long BatchesOf(int rank, int worldSize) =>
        worldSize == Batches.Length ? Batches[rank] : (Batches.Sum() - rank + worldSize - 1) / worldSize;

    /// <summary>Returns the cursor as state, unless training has moved on with other data.</summary>
    public IEnumerable<StateTensor> State(TrainingPosition position) =>
        position.TotalSteps == TotalSteps ? [StateTensor.OfNumbers(StateKinds.Stream, [TotalSteps, Checksum, .. Batches])] : [];
}
