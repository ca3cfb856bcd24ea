namespace Skein.Data.Storage;

/// <summary>The data that an elastic worker keeps between generations, so that it need not prepare all of it again.</summary>
/// <remarks>
/// For series and interactions, each worker holds packed copies of its own shard and of one on the next host, so a recovery reads nothing.
/// Tables for trees, networks, <c>auto</c> and anomalies read and encode only the lost rows. Image files are listed and sampled again, and
/// only the lost ones are decoded; a streamed set is indexed again. Every worker has all texts for a pretrained model.
/// </remarks>
internal abstract class KeptData : IDisposable
{
    /// <summary>Whether the files did not give the lost rows as before; the same on all ranks. Disposing resets it.</summary>
    public bool HasFailed { get; protected set; }

    /// <summary>Frees the data. The object can keep other data afterwards.</summary>
    public abstract void Dispose();

    /// <summary>Returns the rank of whose share this one holds a copy: one on the next host, if there are several hosts.</summary>
    protected static int FindNeighbour(ReadingGroup group, int localWorkers) =>
        (group.Rank + (localWorkers < group.Size ? localWorkers : 1)) % group.Size;
}
