namespace Skein.Hosting.Observability;

/// <summary>
/// Explains why a run is slow, hangs or has ended, from what its ranks have left in its folder. It says nothing about a healthy one.
/// </summary>
public static class Diagnosis
{
    /// <summary>Looks at a run, also at one that goes on.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="leftOut">
    /// Told of what the findings leave out: a recorder that cannot be read, the early steps of a long run, hosts that are busy as a whole.
    /// </param>
    /// <returns>What is wrong, the most likely cause first; nothing where nothing is.</returns>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">It has neither flight recorders nor metrics.</exception>
    public static IReadOnlyList<Finding> Of(string directory, Action<string>? leftOut = null)
    {
        var run = RunRecord.Read(directory, leftOut);
        if (run.Recordings.Count == 0 && run.Steps.Count == 0 && run.Rounds.Count == 0)
        {
            throw new InvalidDataException(
                $"{directory} is not a run directory: it has neither flight recorders (rank-N.recorder) nor metrics (metrics.jsonl)");
        }

        Finding[] found = [.. EndChecks.Find(run), .. ClientChecks.Find(run.Rounds)];
        if (StepReplay.Of(run) is not { } replay) return found;
        Finding[] slow = [.. AgreementChecks.Find(replay), .. SpeedChecks.Find(run, replay), .. TrendChecks.Find(run, replay)];
        if (found.Length + slow.Length == 0 && SpeedChecks.SharedCores(replay) is { } remark) leftOut?.Invoke(remark);
        // What ranks did to wait for one that never came says nothing about their speed.
        return [.. found, .. slow.Where(slow => !Array.Exists(found, end => end.Rank == slow.Rank && end.Cause == slow.Cause))];
    }
}
