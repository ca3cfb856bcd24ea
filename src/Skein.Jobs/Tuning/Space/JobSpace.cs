using Skein.Core.Numerics;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Tuning.Space;

/// <summary>Checks a search space against the options of a job, before any trial runs.</summary>
internal static class JobSpace
{
    private const int Attempts = 32;

    // With other data or another target, the trials' values would not be comparable.
    private static readonly string[] Fixed =
        ["--workload", "--target", "--task", "--test-data", "--validation-split", "--validation-metrics", "--weight-column"];

    /// <summary>Returns the space with whole numbers for the options that need them, as in <c>batch-size=log(16,256)</c>.</summary>
    /// <exception cref="UsageException">A parameter is not an option that can be tuned.</exception>
    public static SearchSpace Fit(SearchSpace space) => space.Select(static dimension =>
    {
        // The workload checks its own settings.
        if (dimension.Name.StartsWith(JobSpec.SettingPrefix, StringComparison.Ordinal)) return dimension;
        if (JobSpec.NamesTreeOption(dimension.Name))
        {
            string parameter = dimension.Name[JobSpec.TreeOptionPrefix.Length..];
            return Usage.Of(() => TaskRegistry.All.Any(task => task.IsWholeNumber(parameter) == true)) ? Whole(dimension) : dimension;
        }

        JobOption option = JobOption.Find(dimension.Name) is { HasFlag: true } found ? found : throw new UsageException(
            $"--space has '{dimension.Name}', which is not an option of skein train; did you mean "
            + $"'{JobOption.Nearest(dimension.Name).Name[2..]}'?");
        if (!option.IsRecorded || Fixed.Contains(option.Name))
        {
            throw new UsageException($"--space has '{dimension.Name}', which must be the same for all trials: pass it as {option.Name}");
        }

        return option.ValueType == typeof(int) || option.ValueType == typeof(long) ? Whole(dimension) : dimension;
    });

    /// <summary>
    /// Checks that each bound and each choice is valid with some values of the other parameters. A combination that is not fails as a
    /// trial.
    /// </summary>
    /// <returns>A valid job for each of them.</returns>
    /// <exception cref="UsageException">One is not, or the job is invalid.</exception>
    public static IReadOnlyList<ValidatedJob> Check(SearchSpace space, JobSpec spec)
    {
        object[][] extremes = [.. space.Dimensions.Select(static dimension => dimension.Extremes.ToArray())];
        List<ValidatedJob> jobs = [];
        UsageException? refusal = null;
        var random = new SplitMix64(0, 0);
        foreach ((int varied, object value) in extremes.SelectMany(static (values, index) => values.Select(value => (index, value))))
        {
            UsageException? error = null;
            for (int attempt = 0; attempt < (extremes.Length == 1 ? 1 : Attempts); attempt++)
            {
                Dictionary<string, object> parameters = [];
                foreach ((int index, object[] values) in extremes.Index())
                {
                    parameters[space.Dimensions[index].Name] = index == varied ? value : values[random.Next(values.Length)];
                }

                if ((error = TryResolve(new Trial(0, parameters), spec, jobs)) is null) break;
            }

            refusal ??= error;
        }

        // The message of an option names its value.
        if (refusal is null) return jobs;
        throw jobs.Count == 0 ? refusal : new UsageException($"--space has an invalid value: {refusal.Message}");
    }

    private static UsageException? TryResolve(Trial trial, JobSpec spec, List<ValidatedJob> jobs)
    {
        try
        {
            spec = trial.ApplyTo(spec);
            if (StrategyTable.IsFederated(spec.Strategy))
            {
                return new("federated training has no validation split to select on: tune the same model with another --strategy");
            }

            jobs.Add(JobResolver.Validate(spec));
            return null;
        }
        catch (UsageException error)
        {
            return error;
        }
    }

    private static Dimension Whole(Dimension dimension)
    {
        if (dimension is not RealDimension range) return dimension;
        if (range.Points is null) return SpaceParser.Parse($"{range.Name}={(range.IsLog ? "logint" : "int")}{Bounds(range)}")[0];
        IEnumerable<long> points = Enumerable.Range(0, (int)Math.Min(range.Points.Value, short.MaxValue))
            .Select(index => (long)Math.Round((double)range.At(range.PositionOfIndex(index))));
        return new ChoiceDimension(range.Name, [.. points.Distinct().Cast<object>()]);
    }

    private static string Bounds(RealDimension range) => $"({Dimension.Text(range.Low)},{Dimension.Text(range.High)})";
}
