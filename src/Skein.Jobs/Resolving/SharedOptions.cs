using Skein.Data;

namespace Skein.Jobs;

/// <summary>Compares the hosts' commands. Replicas that take different steps would drift apart without any error.</summary>
internal static class SharedOptions
{
    // The rows have a comparison of their own, since hosts with --local-data may read their files differently.
    private const Effect Compared = Effect.Model | Effect.Training | Effect.Limit | Effect.Layout;

    /// <summary>Throws on all ranks unless they train alike. Collective.</summary>
    /// <param name="job">This rank's job.</param>
    /// <param name="ranks">All ranks.</param>
    /// <param name="continuesRun">Whether the ranks follow a run that has begun.</param>
    /// <exception cref="UsageException">An option differs.</exception>
    public static void Check(ValidatedJob job, ReadingGroup ranks, bool continuesRun)
    {
        JobSpec spec = job.Spec.ToRepeatable() with { Strategy = job.Strategy.Name };
        SortedDictionary<string, string> local = JobChanges.Describe(spec, Compared, option => continuesRun && option.Declared.IsKeptByRun);
        // A model or a tokenizer may have another path on each host.
        foreach (JobOption option in JobOption.All.Where(option => local.ContainsKey(option.Name)))
        {
            if (option.IsPath || Path.IsPathRooted(option.ValueIn(spec) as string)) local[option.Name] = $"{option.Name} PATH";
        }

        Dictionary<string, string>[] all = ranks.AllGather(new Dictionary<string, string>(local));
        foreach ((int rank, Dictionary<string, string> other) in all.Index())
        {
            if (JobChanges.Between(all[0], other, Compared) is not [_, ..] changed) continue;
            throw new UsageException(
                $"rank 0 has {JobChanges.Show(all[0], changed)}, but rank {rank} has {JobChanges.Show(other, changed)}: "
                + "give every host the same options");
        }
    }
}
