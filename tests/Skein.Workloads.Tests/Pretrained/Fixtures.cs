using System.Text.Json.Nodes;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>The tiny models that <c>make_fixtures.py</c> writes, with the results of transformers, and editable copies of them.</summary>
internal sealed class Fixtures : IDisposable
{
    public static readonly string Sources = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained");

    public static readonly string[] LanguageModels =
        ["llama2", "llama3", "mistral", "qwen2", "qwen3", "gemma3", "phi3", "phi4", "smollm3", "gpt2"];

    public static readonly string[] Classifiers = ["bert", "distilbert", "xlm-roberta"];

    /// <summary>A temporary folder.</summary>
    public string Scratch { get; } = Directory.CreateTempSubdirectory("skein-pretrained-").FullName;

    public static string PathOf(string name) => Path.Combine(Sources, "fixtures", name);

    public static PretrainedModel Open(string name) => PretrainedModel.Open(PathOf(name));

    public static nn.Module<Tensor, Tensor> Create(PretrainedModel model, bool deferWeights = false) =>
        model.Family == ModelFamily.Bert ? model.CreateClassifier(3, deferWeights) : model.CreateLanguageModel(deferWeights);

    public static Dictionary<string, Tensor> ExpectedTensors(string name) =>
        SafeTensors.Read(Path.Combine(PathOf(name), "expected.safetensors")).ToDictionary();

    public static JsonNode ExpectedTexts(string name) => JsonNode.Parse(File.ReadAllText(Path.Combine(PathOf(name), "expected.json")))!;

    public static void AssertClose(Tensor expected, Tensor actual, double tolerance = 1e-4)
    {
        Assert.Equal(expected.shape, actual.shape);
        Assert.InRange((expected - actual).abs().max().ToDouble(), 0, tolerance);
    }

    /// <summary>Asserts that a folder gives the logits that transformers gave for a fixture.</summary>
    public static void AssertLogitsOf(string name, string folder)
    {
        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> model = Create(PretrainedModel.Open(folder));
        Dictionary<string, Tensor> expected = ExpectedTensors(name);
        AssertClose(expected["logits"], model.call(expected["input_ids"]));
    }

    /// <summary>Overwrites fields of a JSON file with those of an object.</summary>
    public static void Edit(string folder, string file, string fields)
    {
        string path = Path.Combine(folder, file);
        JsonNode content = JsonNode.Parse(File.ReadAllText(path))!;
        foreach ((string name, JsonNode? value) in JsonNode.Parse(fields)!.AsObject()) content[name] = value?.DeepClone();
        File.WriteAllText(path, content.ToJsonString());
    }

    public string Copy(string name)
    {
        string folder = Directory.CreateDirectory(Path.Combine(Scratch, name)).FullName;
        foreach (string file in Directory.GetFiles(PathOf(name))) File.Copy(file, Path.Combine(folder, Path.GetFileName(file)));
        return folder;
    }

    /// <summary>Copies a fixture with other tensors.</summary>
    public string Copy(string name, Func<Dictionary<string, Tensor>, IEnumerable<KeyValuePair<string, Tensor>>> change)
    {
        using var scope = NewDisposeScope();
        string folder = Copy(name);
        Dictionary<string, Tensor> tensors = SafeTensors.Read(folder).ToDictionary();
        SafeTensors.Write(Path.Combine(folder, "model.safetensors"), change(tensors).Select(static entry => (entry.Key, entry.Value)));
        return folder;
    }

    public void Dispose() => Directory.Delete(Scratch, recursive: true);
}
