namespace Skein.Training.Checkpointing;

/// <summary>The line by which a training says what it takes of a checkpoint that other ranks, or another strategy, have written.</summary>
/// <remarks>
/// With another world size, weights, optimizer state and the trained rows of the servers' embedding tables are resharded. Per-rank
/// parameters and compression residuals are averaged, and new ranks copy rank 0's batch norm statistics. Random generators and the public
/// copies of compressed gossip are reset. Another strategy also drops the residuals, the anchor and outer momentum of local SGD, and the
/// servers' embedding tables. It initializes any optimizer state that is missing. The data position, schedulers, loss history, evaluations
/// and best model are always restored.
/// Push gossip resumes from the ranks' mean model and rank 0's optimizer, or after a failure from one survivor's state. Strategies that
/// cannot run Muon refuse its checkpoints. With parameter servers, worker 0 saves and loads the servers' state, so that state and the
/// trained embedding rows must fit into its memory. Such a job resumes with any number of servers. If it is balanced, SIGTERM to a worker
/// other than 0 saves, and stops only that worker.
/// </remarks>
internal static class ResumeNotice
{
    /// <summary>Returns the line; null where all is as it was.</summary>
    /// <param name="index">The checkpoint's.</param>
    /// <param name="strategyName">The present strategy's, as an index would have it.</param>
    /// <param name="strategy">The present one.</param>
    /// <param name="restored">The names of the tensors that have got their values.</param>
    public static string? Describe(CheckpointIndex index, string strategyName, Strategy strategy, IReadOnlySet<string> restored)
    {
        string[] carried = [.. restored.Select(KindOf).OfType<string>().Distinct().Order(StringComparer.Ordinal)];
        string[] dropped = [.. index.Tensors.Select(tensor => KindOf(tensor.Name)).OfType<string>().Except(carried)];
        int writers = strategy.Others.Groups.Aggregate(1, static (all, group) => all * group.WorldSize);
        return (index.World.Strategy, index.World.Size, dropped.Length) == (strategyName, writers, 0)
            ? null
            : $"resuming step {index.Step} of {index.World.Strategy} on {Plural.Count(index.World.Size, "rank")}; "
                + $"carried: {string.Join(", ", carried)}; dropped: {(dropped.Length == 0 ? "nothing" : string.Join(", ", dropped))}";

        // Trainers and servers take theirs by themselves.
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
