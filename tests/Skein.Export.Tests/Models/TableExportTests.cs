using System.Text.Json;
using Onnx;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Edge;
using Skein.Export.Graphs;
using Skein.Export.Models;
using Skein.Export.Tests.Modules;
using Skein.Training.Models;
using Skein.Workloads;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using TorchSharp;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Tests.Models;

[Trait("Platform", "x64")]
public sealed class TableExportTests : ExportTest
{
    private string Run => Path.Combine(Folder, "run");

    private string Data => field ??= MessyTable.Write(Folder, "train.csv", 300);

    [Fact]
    [Trait("Tier", "Full")]
    public void Graph_computes_the_features_of_training()
    {
        TablePreprocessor preprocessor = MessyTable.Prepare(Data, "kind").Preprocessor;
        Assert.Equal(7, preprocessor.Columns.DistinctBy(column => column.Type).Count());
        var format = new TableFormat(preprocessor);
        var graph = new GraphBuilder([.. format.Names, "features"]);
        graph.Output("features", format.Preprocess(graph), "batch", format.Width);
        using OnnxModel model = OnnxModel.FromBytes(OnnxFormat.Serialize(graph.Build()));

        foreach (string file in new[] { Data, MessyTable.Write(Folder, "new.csv", 60, unseen: true) })
        {
            IReadOnlyList<Column> columns = Table.Open(file).Read(preprocessor.Inputs).First().Columns;
            float[] features = model.Run(format.Feed(columns))["features"].As<float>();
            Assert.Equal(preprocessor.Encode(columns), features, (a, b) => Math.Abs(a - b) < 1e-6);
        }
    }

    [Fact]
    public void Graph_keeps_the_letter_case_of_a_molecule()
    {
        var column = new SequenceEncoder { Name = "smiles", Length = 4, Vocabulary = ["C", "c", "O"] };
        var format = new TableFormat(new TablePreprocessor([column], MessyTable.Prepare(Data, "kind").Preprocessor.Target));
        var graph = new GraphBuilder([.. format.Names, "features"]);
        graph.Output("features", format.Preprocess(graph), "batch", format.Width);
        using OnnxModel model = OnnxModel.FromBytes(OnnxFormat.Serialize(graph.Build()));
        Assert.Equal([3f, 2, 4, 1], model.Run(format.Feed([Column.FromTexts("smiles", ["cCoN"])]))["features"].As<float>());
    }

    [Theory]
    [InlineData("kind", "mlp")]
    [InlineData("price", "linear")]
    [Trait("Tier", "Full")]
    public async Task File_predicts_like_the_model_folder(string target, string model)
    {
        ModelExportResult result = await ModelExporter.ExportAsync(MessyTable.SaveRun(Run, Data, target, model), OnnxPath);

        Dictionary<string, Type> inputs = result.Inputs.ToDictionary(input => input.Name, input => input.ElementType);
        Assert.Equal(
            [typeof(float), typeof(float), typeof(string), typeof(float), typeof(double), typeof(string), typeof(long), typeof(float)],
            "prediction_,0.weight,color é,paid,when,dna,note,embedding".Split(',').Select(name => inputs[name]));
        Assert.Equal([OnnxPath, Path.Combine(Folder, "model.tokenizer.json")], result.Files);
        Assert.Contains(result.Notices, notice => notice.Contains("synthetic", StringComparison.Ordinal));
        Assert.Empty(result.Metrics.Export);

        using var original = (TablePredictor)TrainedModel.LoadPredictor(Run);
        using var exported = (TablePredictor)OnnxPredictor.Open(OnnxPath);
        Table table = Table.Open(MessyTable.Write(Folder, "new.csv", 60, unseen: true));
        Assert.Equal(
            original.Predict(table), exported.Predict(table),
            (a, b) => a.Label == b.Label && Math.Abs(a.Value - b.Value) <= 1e-4 * Math.Max(1, original.Target.Spread));
        using OnnxModel file = OnnxModel.Open(OnnxPath);
        Assert.Equal(original.Target.Labels, JsonSerializer.Deserialize<string[]>(file.Metadata.GetValueOrDefault("labels", "[]")));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Metrics_are_those_of_the_held_out_rows_or_of_the_calibration_data()
    {
        MessyTable.SaveRun(Run, Data, "kind", "linear");
        File.WriteAllText(Path.Combine(Run, "job.json"), JsonSerializer.Serialize(new { workload = Data, seed = 4 }));
        using TrainedModel model = TrainedModel.Load(Run);
        using TrainingData splits = await TableWorkload.Create(MessyTable.Prepare(Data, "kind"))
            .LoadAsync(TestContext.Current.CancellationToken);
        using Predictor predictor = TrainedModel.LoadPredictor(Run);

        AssertMeasured(Score(model.Module, splits), await ModelExporter.ExportAsync(Run, OnnxPath));
        AssertMeasured(predictor.Evaluate(Data), await ModelExporter.ExportAsync(Run, OnnxPath, new() { CalibrationData = Data }));

        static void AssertMeasured(Evaluation expected, ModelExportResult result)
        {
            Assert.Equal(expected.Rows, result.Rows);
            Assert.Equal(expected.Metrics()["auc"], result.Metrics.Original["auc"], 1e-3);
            Assert.Equal(expected.Metrics()["auc"], result.Metrics.Export["auc"], 1e-3);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Decision_threshold_is_in_the_file()
    {
        string data = Path.Combine(Folder, "two.csv");
        File.WriteAllLines(data, ["x,y", .. Enumerable.Range(0, 100).Select(row => $"{row}.5,{(row % 3 == 0 ? "yes" : "no")}")]);
        using TrainedModel model = TrainedModel.Load(MessyTable.SaveRun(Run, data, "y", "linear"));
        Target target = ModelGraph.TargetOf(model.Description)! with { Threshold = 1e-6f };
        ModelFolder.Write(model.Folder, model.Description.WithTarget(target), model.Module);

        await ModelExporter.ExportAsync(Run, OnnxPath);

        using OnnxModel file = OnnxModel.Open(OnnxPath);
        var outputs = file.Run(new Dictionary<string, OnnxTensor> { ["x"] = new(new[] { 0f, 50, 99, float.NaN }, 4) });
        Assert.Contains(outputs["probabilities"].As<float>().Chunk(2), row => row[target.PositiveClass] < 0.5);
        Assert.All(outputs["prediction"].As<string>(), label => Assert.Equal(target.Labels[target.PositiveClass], label));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Bad_arguments_write_nothing()
    {
        MessyTable.SaveRun(Run, Data, "kind", "linear");
        string empty = MessyTable.Write(Folder, "empty.csv", 0);

        await Assert.ThrowsAsync<ArgumentException>(() => ModelExporter.ExportAsync(Run, Data));
        await Assert.ThrowsAsync<FileNotFoundException>(() => ModelExporter.ExportAsync(Folder, OnnxPath));
        await Assert.ThrowsAsync<InvalidDataException>(() => ModelExporter.ExportAsync(Run, OnnxPath, new() { CalibrationData = empty }));

        Assert.Empty(Directory.GetFiles(Folder, "model*"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Damaged_and_foreign_files_are_refused_by_name()
    {
        await ModelExporter.ExportAsync(MessyTable.SaveRun(Run, Data, "kind", "linear"), OnnxPath);
        byte[] content = File.ReadAllBytes(OnnxPath);
        (ModelProto foreign, ModelProto damaged) = (ModelProto.Parser.ParseFrom(content), ModelProto.Parser.ParseFrom(content));
        foreign.MetadataProps.Clear();
        damaged.MetadataProps[0].Value = "{";

        byte[][] files = [content[..(content.Length / 2)], [.. "a,b"u8], OnnxFormat.Serialize(foreign), OnnxFormat.Serialize(damaged)];
        foreach (byte[] bytes in files)
        {
            File.WriteAllBytes(OnnxPath, bytes);
            Assert.Contains(OnnxPath, Assert.Throws<InvalidDataException>(() => OnnxPredictor.Open(OnnxPath)).Message);
        }
    }

    [Fact]
    public void Slower_or_worse_export_is_reported()
    {
        Dictionary<string, double> original = new() { ["accuracy"] = 0.9, ["rmse"] = 2 },
            worse = new() { ["accuracy"] = 0.8, ["rmse"] = 3 };

        Assert.Empty(ModelComparison.Regressions(new(worse, original), new(2, 1), rows: 360));
        Assert.DoesNotContain(
            ModelComparison.Regressions(new(original, worse), new(2, 1), rows: 10), static line => line.Contains("accuracy"));
        Assert.Collection(
            ModelComparison.Regressions(new(original, worse), new(1, 2), rows: 360),
            line => Assert.Contains("slower", line), line => Assert.Contains("accuracy", line), line => Assert.Contains("rmse", line));
    }

    private static Evaluation Score(torch.nn.Module<torch.Tensor, torch.Tensor> model, TrainingData data)
    {
        Target target = data.Target!;
        using var modes = TrainingModes.Evaluate(model);
        var scorer = new BatchScorer(model, ReadingGroup.Alone);
        if (Evaluation.NeedsThreshold(target) && data.Validation is { } heldOut)
        {
            target = scorer.Evaluate(heldOut.Data, target).TuneThreshold();
        }

        return scorer.Evaluate(data.Test, target, new(target, data.Test.Count, data.Split?.Of(RowRole.Test).Blocks()));
    }
}
