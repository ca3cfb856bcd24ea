using Skein.Collectives;
using Skein.Training;

namespace Skein.Jobs;

/// <summary>
/// The ranks of a program that a launcher has started on one or more machines. Each reads the rows itself, and then uses the
/// model.
/// </summary>
/// <param name="rows">Describes this rank's rows, with a hash of their content.</param>
internal sealed class ProgramRanks(string rows)
{
    /// <summary>Rank 0's summary, if this rank can read its run directory; null until the job has finished.</summary>
    public TrainSummary? Summary { get; private set; }

    /// <summary>Refuses rows that differ between the ranks. Collective.</summary>
    public void CheckRows(ProcessGroup group)
    {
        string[] all = group.GatherObjects(rows);
        if (Array.FindIndex(all, other => other != all[0]) is not (>= 0 and var rank)) return;
        throw new UsageException(
            $"rank 0 has {all[0]}, but rank {rank} has {all[rank]}: give every rank all rows in the same order, such as with ORDER BY");
    }

    /// <summary>Waits until rank 0 has written the model. Collective.</summary>
    public void ShareResult(ProcessGroup group, TrainSummary? own)
    {
        string?[] first = group.GatherObjects(new[] { own?.RunDirectory, own?.ParameterChecksum })[0];
        // Another machine may have an earlier run under the same path.
        bool isLocal = first[0] is { } run && Directory.Exists(run);
        Summary = isLocal && TrainSummary.Read(first[0]!) is { } found && found.ParameterChecksum == first[1] ? found : null;
    }
}
