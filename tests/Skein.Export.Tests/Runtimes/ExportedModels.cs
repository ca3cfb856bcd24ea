using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Edge;
using Skein.Export.Graphs;
using Skein.Export.Models;
using Skein.Export.Tests.Models;
using Skein.Export.Tests.Modules;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Runtimes;

/// <summary>Exports many models once, with inputs in cases.json and LibTorch's results, for other runtimes to reproduce.</summary>
public sealed class ExportedModels : IDisposable
{
    private static readonly JsonSerializerOptions Json = new() { NumberHandling = JsonNumberHandling.AllowNamedFloatingPointLiterals };

    private readonly List<object> cases = [];
    private readonly Dictionary<string, (string Output, float[] Values, double Unit)> expected = [];
    private Task? written;

    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-runtimes-").FullName;

    public void Dispose() => Directory.Delete(Folder, recursive: true);

    /// <summary>Writes the files on the first call, so that skipped tests cost nothing.</summary>
    public Task WriteAsync() => written ??= WriteAllAsync();

    /// <summary>Compares the JSON that a runtime printed with LibTorch's results.</summary>
    public void AssertReproduced(string json)
    {
        JsonElement results = JsonElement.Parse(json);
        string[] failures = [.. expected.Select(one =>
            Problem(results.GetProperty(one.Key), one.Value) is { } problem ? $"{one.Key}: {problem}" : null).OfType<string>()];
        Assert.True(failures.Length == 0, string.Join('\n', failures));

        static string? Problem(JsonElement result, (string Output, float[] Values, double Unit) wanted)
        {
            if (result.ValueKind == JsonValueKind.String) return result.GetString();
            float[] actual = result.GetProperty(wanted.Output).Deserialize<float[]>()!;
            return actual.Length == wanted.Values.Length
                && actual.Zip(wanted.Values).All(pair => Math.Abs(pair.First - pair.Second) <= 1e-4 * (wanted.Unit + Math.Abs(pair.Second)))
                ? null
                : "the values differ";
        }
    }

    private async Task WriteAllAsync()
    {
        foreach (string name in OperatorCases.All.Keys)
        {
            using var scope = NewDisposeScope();
            using nn.Module<Tensor, Tensor> module = OperatorCases.Export(name, Path.Combine(Folder, $"{name}.onnx"));
            Tensor input = OperatorCases.Input(name, 6);
            Add(name, new Dictionary<string, OnnxTensor> { ["input"] = OnnxFormat.ToRuntime(input) }, "output", module.call(input), 1);
        }

        string data = MessyTable.Write(Folder, "train.csv", 300);
        Workload fashion = Workload.Find("fashion-mnist")!;
        await AddAsync(MessyTable.SaveRun(Path.Combine(Folder, "classes"), data, "kind"));
        await AddAsync(MessyTable.SaveRun(Path.Combine(Folder, "numbers"), data, "price"));
        await AddAsync(MessyTable.SaveRun(Path.Combine(Folder, "cnn"), fashion, "cnn"));
        await AddAsync(MessyTable.SaveRun(Path.Combine(Folder, "gpt"), Workload.Find("language-model")!, "gpt-tiny"));
        await File.WriteAllTextAsync(Path.Combine(Folder, "cases.json"), JsonSerializer.Serialize(cases, Json));

        async Task AddAsync(string run)
        {
            using TrainedModel model = TrainedModel.Load(run);
            await ModelExporter.ExportAsync(
                model, $"{run}.onnx", new() { Workload = fashion with { External = fashion.External! with { Find = () => null } } });
            using var scope = NewDisposeScope();
            Batch batch = InputFormat.Of(model.Description).Synthesize(11);
            (string name, Tensor output) = (Path.GetFileName(run), model.Module.call(batch.Features()));
            if (ModelGraph.TargetOf(model.Description) is not { } target) Add(name, batch.Inputs, "logits", output, 1);
            else if (target.IsClassification) Add(name, batch.Inputs, "probabilities", output.softmax(1), 1);
            else Add(name, batch.Inputs, "prediction", (output * target.Spread) + target.Center, target.Spread);
        }
    }

    private void Add(string name, IReadOnlyDictionary<string, OnnxTensor> inputs, string output, Tensor values, double unit)
    {
        cases.Add(new { file = $"{name}.onnx", inputs = inputs.ToDictionary(input => input.Key, input => Describe(input.Value)) });
        expected[$"{name}.onnx"] = (output, OnnxFormat.ToRuntime(values.detach()).As<float>(), unit);

        static object Describe(OnnxTensor tensor) => new
        {
            type = tensor.Values switch
            {
                float[] => "float32",
                double[] => "float64",
                long[] => "int64",
                byte[] => "uint8",
                _ => "string",
            },
            shape = tensor.Shape,
            values = tensor.Values.Cast<object>().ToArray(),
        };
    }
}
