using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// A copy of a rank's latest training state in host memory, which outlives the trainer and process group when ranks change.
/// </summary>
/// <param name="Parts">This rank's shards and copies of the state tensors.</param>
/// <param name="Step">The last completed step.</param>
/// <param name="Ranks">The number of ranks that together hold the full state; null if some may be lost.</param>
internal sealed record LiveState(IReadOnlyList<StateTensor> Parts, long Step, int? Ranks) : IDisposable
{
    /// <summary>Copies a fit's tensors, and disposes the given views.</summary>
    public static LiveState CopyFrom(IReadOnlyList<StateTensor> parts, long step, int? ranks = null)
    {
        StateTensor[] copies = [.. parts.Select(static part => part.Copy())];
        foreach (StateTensor part in parts) part.Value.Dispose();
        return new LiveState(copies, step, ranks);
    }

    public void Dispose()
    {
        foreach (StateTensor part in Parts) part.Value.Dispose();
    }
}
