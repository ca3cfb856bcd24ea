using Skein.Edge;
using Skein.Export.Graphs;
using Skein.Export.Tests.Modules;
using Skein.Workloads;
using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Models;

[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
[Trait("Kind", "Native")]
public sealed class BuiltInExportTests : ExportTest
{
    private string Run => Path.Combine(Folder, "run");

    [Theory]
    [InlineData("digits", null, "accuracy")]
    [InlineData("hospitals", null, "auc")]
    [InlineData("lecture-ratings", "mf", "rmse")]
    [InlineData("lecture-ratings", "two-tower", "rmse")]
    public async Task Model_is_measured_on_its_test_split(string name, string? model, string metric)
    {
        Workload workload = Workload.Find(name)!;

        ModelExportResult result = await ModelExporter.ExportAsync(
            MessyTable.SaveRun(Run, workload, model ?? workload.Models[0].Name), OnnxPath);

        using TrainingData data = await workload.LoadAsync(TestContext.Current.CancellationToken);
        Assert.Equal(data.Test.Count, result.Rows);
        Assert.Equal(result.Metrics.Original[metric], result.Metrics.Export[metric], 1e-3);
    }

    [Theory]
    [InlineData("mlp")]
    [InlineData("cnn")]
    [InlineData("resnet18", Traits = ["Duration", "Long"])]
    public async Task Image_model_takes_pixels(string name)
    {
        Workload fashion = Workload.Find("fashion-mnist")!;
        using TrainedModel model = TrainedModel.Load(MessyTable.SaveRun(Run, fashion, name));
        Workload withoutData = fashion with { External = fashion.External! with { Find = () => null } };

        await ModelExporter.ExportAsync(model, OnnxPath, new() { Workload = withoutData });

        using var scope = NewDisposeScope();
        Tensor pixels = (Noise(3, 28, 28, 1).sigmoid() * 255).to(uint8);
        (double mean, double deviation) = (
            (double)model.Description.Preprocessing!["mean"]![0]!, (double)model.Description.Preprocessing["std"]![0]!);
        Tensor expected = model.Module.call((((pixels / 255) - mean) / deviation).reshape([3, .. fashion.SampleShape])).softmax(1);
        using OnnxModel file = OnnxModel.Open(OnnxPath);
        var outputs = file.Run(new Dictionary<string, OnnxTensor> { ["image"] = OnnxFormat.ToRuntime(pixels) });
        Assert.Equal(expected.data<float>().ToArray(), outputs["probabilities"].As<float>(), (a, b) => Math.Abs(a - b) < 1e-4);
        Assert.Equal(
            expected.argmax(1).data<long>().Select(label => model.Description.Labels[(int)label]), outputs["prediction"].As<string>());
    }

    [Theory]
    [InlineData("gpt-tiny", "bytes", 40, 1)]
    [InlineData("gpt-tiny", "gpt2", 6, 2, Traits = ["Duration", "Long"])]
    public async Task Language_model_takes_any_length_up_to_its_context(string name, string tokenizer, int context, int files)
    {
        string text = Path.Combine(Folder, "text.txt");
        File.WriteAllText(text, string.Concat(Enumerable.Range(0, 300).Select(line => $"line {line}\n")));
        Workload workload = Workload.Find("language-model")!.WithLanguage(
            name, new LanguageOptions { Tokenizer = tokenizer, Context = context });
        using TrainedModel model = TrainedModel.Load(MessyTable.SaveRun(Run, workload, name));

        ModelExportResult result = await ModelExporter.ExportAsync(model, OnnxPath, new() { CalibrationData = text });

        Assert.Equal(files, result.Files.Count(File.Exists));
        Assert.Equal(result.Metrics.Original["loss"], result.Metrics.Export["loss"], 1e-4);
        foreach (long length in new[] { 1, context })
        {
            using var scope = NewDisposeScope();
            Tensor tokens = (Noise(2, length).sigmoid() * 255).to(int64);
            AssertComputes([tokens], model.Module.call(tokens));
        }
    }
}
