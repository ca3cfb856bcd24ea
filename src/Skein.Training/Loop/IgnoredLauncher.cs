using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Training;

/// <summary>Warns if a program's trainer ignores the ranks that its launcher has started, or the launcher's <c>--elastic</c>.</summary>
internal static class IgnoredLauncher
{
    // A program may create many trainers, as for cross-validation.
    private static int hasWarned;

    /// <summary>Called before each fit. Only the launcher's rank 0 warns, and only once.</summary>
    /// <param name="state">The trainer's state.</param>
    /// <param name="hasStrategy">Whether the program has set the trainer's strategy.</param>
    public static void Warn(TrainerState state, bool hasStrategy)
    {
        if (state.Control.IsSupervised || ReadLauncher() is not { Rank: 0 } launcher) return;
        if (Describe(launcher, hasStrategy) is not { } message || Interlocked.Exchange(ref hasWarned, 1) == 1) return;
        state.Strategy.LoopCheck.WarnOnThisRank(message);
    }

    /// <summary>Returns the warning; null if the trainer follows the launcher.</summary>
    public static string? Describe(ProcessGroupOptions launcher, bool hasStrategy)
    {
        List<string> problems = [];
        if (!hasStrategy && launcher.WorldSize > 1)
        {
            problems.Add(
                $"the Trainer has no Strategy, so each of the {launcher.WorldSize} ranks trains a model alone and counts as the main rank: "
                + "to train together, set Strategy = await Strategy.JoinAsync(group => new DataParallel(group)); to train separately, "
                + "set Strategy = new SingleProcess()");
        }

        if (launcher.Elastic is not null)
        {
            problems.Add(
                "a Trainer alone cannot follow --elastic, so after a lost rank it starts again from step 0, unless it resumes a "
                + "checkpoint: use an ElasticTrainer or a DistributedLoop");
        }

        return problems.Count == 0 ? null : string.Join(". Also, ", problems);
    }

    private static ProcessGroupOptions? ReadLauncher()
    {
        try
        {
            return LauncherEnvironment.HasRank() ? LauncherEnvironment.Read() : null;
        }
        catch (RendezvousException)
        {
            // A trainer that joins no group does not need these variables.
            return null;
        }
    }
}
