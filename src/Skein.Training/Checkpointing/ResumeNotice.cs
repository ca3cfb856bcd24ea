namespace Skein.Training.Checkpointing;

/// <summary>
/// Describes which state a resume restores and which it drops, if the checkpoint comes from another world size or strategy.
/// </summary>
/// <remarks>
/// The restore itself is done elsewhere, by these rules:
/// <list type="bullet">
/// <item>The data position, schedulers, loss history, evaluations and best model are always restored.</item>
/// <item>With another world size, weights, optimizer state and the trained rows of the servers' embedding tables are resharded. Per-rank
/// parameters and compression residuals are averaged, and new ranks copy rank 0's batch norm statistics. Random generators and the public
/// copies of compressed gossip are reset.</item>
/// <item>Another strategy also drops the residuals, the anchor and outer momentum of local SGD, and the servers' embedding tables. It
/// initializes any optimizer state that is missing. Strategies that cannot run Muon refuse its checkpoints.</item>
/// <item>Push gossip resumes from the ranks' mean model and rank 0's optimizer, or after a failure from one survivor's state.</item>
/// <item>With parameter servers, worker 0 saves and loads the servers' state, so that state and the trained embedding rows must fit into
/// its memory. Such a job resumes with any number of servers. If it is balanced, SIGTERM to a worker other than 0 saves, and stops only
/// that worker.</item>
/// </list>
/// </remarks>
internal static class ResumeNotice
{
    /// <summary>Returns the message; null if the strategy and world size are unchanged, and nothing is dropped.</summary>
    /// <param name="index">The checkpoint's index.</param>
    /// <param name="strategyName">The current strategy's name, as an index would record it.</param>
    /// <param name="strategy">The current strategy.</param>
    /// <param name="restored">The names of the restored tensors.</param>
    public static string? Describe(CheckpointIndex index, string strategyName, Strategy strategy, IReadOnlySet<string> restored)
    {
        string[] carried = [.. restored.Select(KindOf).OfType<string>().Distinct().Order(StringComparer.Ordinal)];
        string[] dropped = [.. index.Tensors.Select(tensor => KindOf(tensor.Name)).OfType<string>().Except(carried)];
        int worldSize = strategy.Others.Groups.Aggregate(1, static (product, group) => product * group.WorldSize);
        if (index.World.Strategy == strategyName && index.World.Size == worldSize && dropped.Length == 0) return null;
        return $"resuming step {index.Step} of {index.World.Strategy} on {Plural.Count(index.World.Size, "rank")}; "
            + $"carried: {string.Join(", ", carried)}; dropped: {(dropped.Length == 0 ? "nothing" : string.Join(", ", dropped))}";

        // Returns a tensor's category for the message; null for state that a trainer or the parameter servers restore themselves.
        string? KindOf(string tensor) => tensor.Split('.') switch
        {
            ["strategy", var kind, ..] when StateKinds.IsOfTrainer(kind) => null,
            ["optimizer", ..] or ["strategy", "table", ..] when strategy is IServedModel => null,
            ["optimizer", .., var field] => $"optimizer.{field}",
            ["strategy", var field, ..] => $"strategy.{field}",
            var words => words[0],
        };
    }
}
