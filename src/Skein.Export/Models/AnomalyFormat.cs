using Skein.Collectives.Primitives;
using Skein.Data.Preprocessing;
using Skein.Export.Verification;
using Skein.Workloads.Anomalies;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>A detector as a graph from a table's columns to <c>score</c> and <c>prediction</c>.</summary>
internal sealed class AnomalyFormat : TaskFormat
{
    private const int TracedRows = 32;

    private readonly ModelDescription description;
    private readonly TablePreprocessor preprocessor;
    private readonly TableFormat table;
    private readonly float threshold;

    public AnomalyFormat(ModelDescription description)
    {
        (this.description, preprocessor) = (description, TablePreprocessor.FromJson(description.Preprocessing!));
        (table, threshold) = (new(preprocessor), AnomalySettings.ThresholdOf(description));
    }

    public override ModelProto Build(TrainedModel model, Dictionary<string, string> metadata)
    {
        Tensor example = table.Synthesize(TracedRows).Features();
        ModelProto network = ModelCapture.Run(model.Module, [example], new() { DynamicAxes = table.DynamicAxes }).Model;
        var graph = new GraphBuilder([.. table.Names, AnomalyPredictor.ScoreName, ModelGraph.Prediction]) { Scope = "preprocessing" };
        Value score = graph.Inline(network, table.Preprocess(graph))[0].Gather(0, 1);
        graph.Scope = "decoding";
        string[] labels = [AnomalyPredictor.Normal, AnomalyPredictor.Anomaly];
        Value prediction = graph.Strings(labels, "/labels").Gather((score >= threshold).Cast(DataType.Int64), 0);
        graph.Output(AnomalyPredictor.ScoreName, score, ModelGraph.BatchAxis);
        graph.Output(ModelGraph.Prediction, prediction, ModelGraph.BatchAxis);
        return graph.Build(metadata);
    }

    public override ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options)
    {
        ExportData data = ExportData.LoadAsync(model, table, options).Block();
        (AlarmCounts original, AlarmCounts exported) = (new(threshold), new(threshold));
        (double difference, double loss) = (0, 0);
        foreach (Batch batch in data.Real.Append(data.Synthetic))
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            ((float[] expected, float[] losses), float[] actual) = (Original(batch), Scores(export, batch.Inputs));
            difference = Math.Max(difference, Difference.Between<float>(expected, actual));
            IEnumerable<string> decided = actual.Select(score => score >= threshold ? AnomalyPredictor.Anomaly : AnomalyPredictor.Normal);
            if (!export.Run(batch.Inputs)[ModelGraph.Prediction].As<string>().SequenceEqual(decided))
            {
                throw new ExportException(ExportFailure.Mismatch, "the export's predictions do not follow from its scores");
            }

            if (ReferenceEquals(batch, data.Synthetic)) continue;
            Array.ForEach(expected, score => original.Add(score));
            Array.ForEach(actual, score => exported.Add(score));
            loss += losses.Sum(static one => (double)one);
        }

        OrderedDictionary<string, double> metrics = original.Metrics();
        if (original.Rows > 0) metrics["loss"] = loss / original.Rows;
        string[] disclosure = AnomalySettings.Of(description).StoredRows is > 0 and var stored
            ? [$"the file contains {stored:N0} training rows, which anyone who has it can recover: to avoid that, train --model gaussians"]
            : [];
        return new(
            difference, original.Rows, new(metrics, exported.Metrics()), data.Timed.Rows, () => Original(data.Timed),
            () => export.Run(data.Timed.Inputs))
        { Notices = [.. disclosure, .. table.Notices, .. data.Notices] };

        (float[] Scores, float[] Losses) Original(Batch batch)
        {
            using Tensor features = batch.Features();
            return Calibration.Run(model.Module, features);
        }
    }

    public override Predictor CreatePredictor(OnnxModel export) => new AnomalyPredictor(
        description, preprocessor,
        columns => [.. Enumerable.Range(0, columns[0].Length).Chunk(Calibration.BatchRows)
            .SelectMany(rows => Scores(export, table.Feed([.. columns.Select(column => column.Take(rows))])))],
        export);

    private static float[] Scores(OnnxModel export, IReadOnlyDictionary<string, OnnxTensor> inputs) =>
        export.RunRows(inputs, AnomalyPredictor.ScoreName);
}
