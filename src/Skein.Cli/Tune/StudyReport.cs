using Skein.Jobs.Tuning;

namespace Skein.Cli.Tune;

/// <summary>Formats the progress and the result of <c>skein tune</c>.</summary>
internal static class StudyReport
{
    private const int MaxRows = 10;

    public static string Introduction(string metric, Trial first) =>
        $"comparing trials on validation data{(metric.StartsWith("test", StringComparison.Ordinal) ? ", never on the test data" : "")}; "
        + $"their runs are in {first.RunDirectory![..first.RunDirectory!.LastIndexOfAny(['/', '\\'])]}";

    public static string Progress(Trial trial) => $"trial {trial.Number} " + trial.State switch
    {
        TrialState.Running when trial.Values.Count > 0 => $"promoted to {trial.Budget:0.#%} of its steps",
        TrialState.Running => $"started: {trial.DescribeParameters()}",
        TrialState.Diverged => $"ended: {trial.Failure}",
        TrialState.Failed => $"failed: {trial.Failure}",
        _ => $"{StateOf(trial)} after {trial.Steps} steps: {trial.Value:G5}",
    };

    /// <summary>Returns a table of the best trials, and the path of the best model.</summary>
    public static string Of(StudyResult result)
    {
        string counts = string.Join(", ", result.Trials.CountBy(StateOf).Select(static state => $"{state.Value} {state.Key}"));
        string total = $"trials: {counts}; {result.Steps} steps in all; the study is in {result.RunDirectory}";
        if (result.Best is not { } best) return total;
        string measure = result.Unit is null ? result.Metric : Notice.Printable($"{result.Metric} ({result.Unit})");
        string[][] rows =
        [
            ["trial", "state", measure, "steps", "parameters"],
            .. result.Rank().Take(MaxRows).Select(static trial =>
                (string[])[$"{trial.Number}", StateOf(trial), $"{trial.Value:G5}", $"{trial.Steps}", trial.DescribeParameters()]),
        ];
        IEnumerable<string> table = Printing.Columns(rows);
        return string.Join('\n',
        [
            .. table, total, $"best: trial {best.Number}, validation {result.Metric} {best.Value:G5}, with {best.DescribeParameters()}",
            $"its model is in {best.RunDirectory}", .. CompareWithDefaults(result),
        ]);
    }

    private static string[] CompareWithDefaults(StudyResult result)
    {
        if (result.Defaults is not { } defaults) return [];
        string figures = $"{result.Metric} {result.Best!.Value:G5} against {defaults.Value:G5}";
        return result.BeatsDefaults switch
        {
            true => [$"the search beat the default options: {figures}"],
            false =>
            [
                $"the search did not beat the default options: {figures}",
                $"the study's folder therefore stands for their model, in {defaults.RunDirectory}",
            ],
            null => [$"the default options have no score: {defaults.Failure}"],
        };
    }

    private static string StateOf(Trial trial) => trial.State.ToString().ToLowerInvariant();
}
