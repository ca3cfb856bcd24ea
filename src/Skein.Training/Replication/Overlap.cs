namespace Skein.Training.Replication;

/// <summary>Decides whether communication runs beside computation.</summary>
internal static class Overlap
{
    /// <summary>
    /// Returns the same decision on all ranks: yes as soon as one of them wants it. Where nothing is asked for, yes unless all ranks are on
    /// one host and keep its cores busy, since only NCCL gains anything then. Collective.
    /// </summary>
    public static bool Decide(ProcessGroup group, bool? wanted)
    {
        bool idleCores = Environment.ProcessorCount > group.LocalWorldSize;
        return !ValueCollectives.AllTrue(group, !(wanted ?? (idleCores || group.UsesNetwork || group.Backend == CollectiveBackend.Nccl)));
    }
}
