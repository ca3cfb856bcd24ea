using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Data;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>Lets the ranks of a job divide the preparation and the scoring of the user's data.</summary>
internal sealed class SharedReading(ProcessGroup group) : ReadingGroup(group.Rank, group.WorldSize)
{
    /// <summary>Returns whether this process is a rank that checks the data with the others, after the rendezvous.</summary>
    public static bool AppliesTo(TrainOptions options) =>
        LauncherEnvironment.HasRank() && LauncherEnvironment.Read() is { WorldSize: > 1, Elastic: null } && options.Strategy.HasGroup
        && options.HasOwnData && DataChoice.NamesData(options.Spec);

    public static ReadingGroup Of(ProcessGroup? group) => group is { WorldSize: > 1 } ? new SharedReading(group) : Alone;

    public override T[] AllGather<T>(T value) => group.GatherObjects(value);

    internal override byte[] ConcatBytes(ReadOnlySpan<byte> own)
    {
        var lengths = new int[Size];
        group.AllGather([own.Length], lengths.AsSpan());
        var all = new byte[lengths.Sum()];
        if (all.Length > 0) group.AllGather(own, all.AsSpan(), lengths);
        return all;
    }
}
