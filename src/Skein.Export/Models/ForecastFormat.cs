using Skein.Data.Prediction;
using Skein.Data.Storage;
using Skein.Export.Verification;
using Skein.Preprocessing.Series.Forecasting;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Export.Models;

/// <summary>
/// A forecast: the graph has the trees, and the metadata the plan. Smoothing is a recursion over a history of any length, which
/// <see cref="EdgeForecaster"/> runs with the code that training uses.
/// </summary>
internal sealed class ForecastFormat(ModelDescription description) : TaskFormat
{
    private const int SyntheticRows = 256;

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        var trees = (TreeModel)model.Module;
        var graph = new GraphBuilder(Forecaster.Input, Forecaster.Output);
        Value features = graph.Input(Forecaster.Input, DataType.Float, ModelGraph.BatchAxis, (long)trees.Features.Width);
        graph.Output(Forecaster.Output, graph.Inline(TreeGraph.Of(trees), features)[0].Reshape(-1), ModelGraph.BatchAxis);
        return graph.Build(metadata);
    }

    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        Func<float[], int, float[]> original = ForecastTask.Running(model.Module), exported = EdgeForecaster.Running(export);
        double difference = 0;
        using var before = new ForecastPredictor(description, original, null);
        using var after = new ForecastPredictor(description, Compared, null);
        var random = new Random(0);
        float[] synthetic = [.. Enumerable.Range(0, SyntheticRows * before.Forecaster.Width).Select(_ =>
            random.Next(10) == 0 ? float.NaN : random.Next(-5, 10))];
        Compared(synthetic, SyntheticRows);

        List<string> notices = ["the file takes computed features: run it with skein predict or with Skein.Edge's EdgeForecaster"];
        Backtest? backtest = BacktestOf(model, before, options, notices);
        return new(
            Metrics: new(MetricsOf(before), MetricsOf(after)), MaxDifference: difference, Rows: backtest?.Count ?? 0,
            TimedRows: SyntheticRows, RunOriginal: () => original(synthetic, SyntheticRows),
            RunExport: () => exported(synthetic, SyntheticRows))
        {
            Notices = notices,
        };

        IReadOnlyDictionary<string, double> MetricsOf(ForecastPredictor predictor) =>
            backtest?.Score(predictor.Forecaster.PredictSeries, [], ReadingGroup.Alone, options.CancellationToken).Metrics
            ?? new Dictionary<string, double>();

        float[] Compared(float[] features, int rows)
        {
            float[] corrections = exported(features, rows);
            difference = Math.Max(difference, Difference.Between<float>(original(features, rows), corrections));
            return corrections;
        }
    }

    public override Predictor CreatePredictor(OnnxModel export) =>
        new ForecastPredictor(description, EdgeForecaster.Running(export), export);

    private static Backtest? BacktestOf(TrainedModel model, ForecastPredictor predictor, ModelExportOptions options, List<string> notices)
    {
        if (options.CalibrationData is { } given)
        {
            return predictor.BacktestOf([given], new() { Table = new() { Encoding = options.Encoding } }).Backtest;
        }

        Exception? failure = null;
        try
        {
            TaskOptions run = ExportData.ReadRun(model, options);
            string[] data = run.TestData is { } test ? [run.Data, test] : [run.Data];
            if (run.Data is not "") return predictor.BacktestOf(data, new PredictionOptions { Table = run.Reading }).Backtest;
        }
        catch (Exception error) when (ExportData.IsUnreadable(error))
        {
            failure = error;
        }

        notices.Add(ExportData.NoticeOfMissingData(failure));
        return null;
    }
}
