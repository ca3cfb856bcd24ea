using System.Text.RegularExpressions;

namespace Skein.Hosting.Observability;

/// <summary>Finds ranks that have lost the store through which the job meets: by its fault, or by that of their own network.</summary>
internal static partial class StoreChecks
{
    /// <returns>A finding without a rank where it is the store's fault.</returns>
    public static Finding? Find(RunRecord run)
    {
        // Who hosts it may be a rank, whose end then is the cause.
        if (run.Recordings.Any(static rank => rank.Ending is null)) return null;
        (int Rank, string Line)[] said =
        [
            .. run.Recordings.Select(static rank => (rank.Rank, Line: rank.Ending!)).Concat(run.LogLines())
                .Where(static entry => LostStore().IsMatch(entry.Line)),
        ];
        if (said is not [var (first, line), ..]) return null;
        bool hasServedOthers = RunTimeline.Generations(run.Directory).Count > 1
            && (File.Exists(Path.Combine(run.Directory, RunFiles.Summary))
                || run.Recordings.Any(rank => rank.Ending == EndChecks.RecorderFarewell && said.All(entry => entry.Rank != rank.Rank)));
        return hasServedOthers
            ? new Finding(
                "cut-off", $"rank {first} could not reach the rendezvous store, and the job continued without it: {line.Trim()}",
                "check the network of that rank's host: cable, switch port and firewall")
            { Rank = first }
            : new Finding(
                "dead-store", $"the ranks cannot reach the rendezvous store: {line.Trim()}",
                "check that the store's process is running and not blocked by a firewall; restart the job with a Redis store "
                + "(SKEIN_REDIS_STORE) on a machine that outlives the ranks");
    }

    [GeneratedRegex(@"\bstore at .+? (was lost|did not answer)|has not reached the job's store")]
    private static partial Regex LostStore();
}
