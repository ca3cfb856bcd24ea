namespace Skein.Jobs.Workers;

/// <summary>
/// The ranks of a program that a launcher has started on one or more machines. Each reads the rows itself, and then uses the
/// model.
/// </summary>
internal sealed class ProgramRanks
{
    /// <summary>Rank 0's summary, if this rank can read its run directory; null until the job has finished.</summary>
    public TrainSummary? Summary { get; private set; }

    /// <summary>Waits until rank 0 has written the model. Collective.</summary>
    public void ShareResult(ProcessGroup group, TrainSummary? own)
    {
        string?[] first = group.GatherObjects(new[] { own?.RunDirectory, own?.ParameterChecksum })[0];
        // Another machine may have an earlier run under the same path.
        bool isLocal = first[0] is { } run && Directory.Exists(run);
        Summary = isLocal && TrainSummary.Read(first[0]!) is { } found && found.ParameterChecksum == first[1] ? found : null;
    }
}
