using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning.Trials;

/// <summary>A study's job without the searched options, which shows whether the search has gained anything.</summary>
/// <param name="Job">The job; null if it cannot be compared with the trials.</param>
/// <param name="Obstacle">Why it cannot.</param>
internal sealed record DefaultOptions(ValidatedJob? Job, string? Obstacle = null)
{
    /// <summary>Resolves the shared options by themselves, and compares their question with that of a <paramref name="trial"/>.</summary>
    public static DefaultOptions Resolve(JobSpec shared, ValidatedJob trial, StoredStudy? stored)
    {
        // A study without an identity does not record its data rules either.
        if (stored is not null && stored.Header.Text(StudyFiles.IdKey) is null && DataChoice.NamesData(shared))
        {
            return new(null, "the release that began this study did not record how it held out rows");
        }

        try
        {
            ValidatedJob job = JobResolver.Validate(shared);
            string? difference = Comparability.FindDifference([trial, job]);
            return difference is null ? new(job) : new(null, $"they differ from the trials in {difference}");
        }
        catch (UsageException error)
        {
            return new(null, error.Message);
        }
    }

    /// <summary>Returns the trial that scores them, which has already failed if there is an obstacle.</summary>
    public Trial CreateTrial() => new(StudyFiles.DefaultsNumber, new Dictionary<string, object>())
    {
        State = Obstacle is null ? TrialState.Running : TrialState.Failed,
        Failure = Obstacle,
    };
}
