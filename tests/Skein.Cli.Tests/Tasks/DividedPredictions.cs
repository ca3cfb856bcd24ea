using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Compares a task's predictor on three ranks with the same one in a single process.</summary>
internal static class DividedPredictions
{
    /// <summary>Checks the rows and the notices, and returns the number of rows of each rank.</summary>
    public static int[] AssertSameRows(string run, string data)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(run);
        (string[] rows, List<string> notices) = Predict(ReadingGroup.Alone);
        (string[] Rows, List<string> Notices)[] parts = ThreadGroup.Run(3, Predict);
        Assert.Equal(rows, parts.SelectMany(static part => part.Rows), static (a, b) => a.Split(',').Zip(b.Split(',')).All(AreAlike));
        Assert.Equal(notices.Order(), parts[0].Notices.Order());
        return Array.ConvertAll(parts, static part => part.Rows.Length);

        (string[], List<string>) Predict(ReadingGroup group)
        {
            List<string> raised = [];
            PredictionTable table = predictor.PredictTable(data, new() { Group = group, Notice = raised.Add });
            string[] lines =
            [
                .. from batch in table.Batches
                   from row in Enumerable.Range(0, batch[0].Length)
                   select string.Join(',', batch.Select(column => column.Format(row))),
            ];
            table.Conclude?.Invoke();
            return (lines, raised);
        }

        static bool AreAlike((string A, string B) cells) => cells.A == cells.B
            || (double.TryParse(cells.A, out double a) && double.TryParse(cells.B, out double b) && Math.Abs(a - b) < 1e-5 * Math.Abs(a));
    }

    public static void AssertSameScore(string run, string data, PredictionOptions options)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(run);
        TaskScore whole = predictor.Score(data, options);
        foreach (TaskScore merged in ThreadGroup.Run(3, group => predictor.Score(data, options with { Group = group })))
        {
            Assert.Equal(Figures(whole), Figures(merged), static (a, b) => Math.Abs(a - b) < 1e-9);
            Assert.Equal(whole.Note, merged.Note);
            Assert.Equal(whole.Doubts, merged.Doubts);
        }

        static double[] Figures(TaskScore score) => [score.Rows, .. score.Metrics.Values, .. score.BaselineMetrics!.Values];
    }
}
