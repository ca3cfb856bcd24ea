using System.Text.Json.Nodes;
using Skein.Training.Checkpointing;
using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

public sealed class ModelFolderTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-model-").FullName;

    private string Folder => Path.Combine(run, "model");

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Theory]
    [InlineData("digits", "mlp")]
    [InlineData("hospitals", "mlp")]
    [InlineData("fashion-mnist", "cnn")]
    [InlineData("lecture-ratings", "two-tower")]
    [InlineData("language-model", "gpt-tiny")]
    [Trait("Tier", "Full")]
    public void Built_in_model_loads_with_its_weights_and_accepts_its_described_input(string workload, string name)
    {
        string checksum = Save(Workload.Find(workload)!, name);

        using var scope = NewDisposeScope();
        using TrainedModel loaded = TrainedModel.Load(run);
        ModelInput input = loaded.Description.Input!;
        Tensor output = loaded.Module.call(zeros([2, .. input.Shape], Enum.Parse<ScalarType>(input.Dtype, ignoreCase: true)));

        Assert.Equal(checksum, ParameterChecksum.Of(loaded.Module));
        if (loaded.Description.Task == ModelTasks.Classification) Assert.Equal([2, loaded.Description.Labels.Count], output.shape);
    }

    [Fact]
    public void Language_model_keeps_its_context_length()
    {
        Save(Workload.Find("language-model")!.WithLanguage("gpt-tiny", new LanguageOptions { Context = 16 }), "gpt-tiny");

        using TrainedModel loaded = TrainedModel.Load(Folder);

        Assert.Equal(16, (int)loaded.Description.Preprocessing!["context"]!);
    }

    [Fact]
    public void Own_module_loads_only_with_its_constructor()
    {
        using var model = nn.Linear(3, 2);
        ModelFolder.Write(Folder, new ModelDescription { Architecture = new("mine", "linear") }, model);

        using TrainedModel loaded = TrainedModel.Load(run, static _ => nn.Linear(3, 2));

        Assert.Equal(ParameterChecksum.Of(model), ParameterChecksum.Of(loaded.Module));
        Assert.Contains("'mine'", Assert.Throws<InvalidDataException>(() => TrainedModel.Load(run)).Message);
    }

    [Fact]
    public void Failed_write_keeps_the_earlier_model_and_a_later_one_keeps_other_files()
    {
        string first = Save(Workload.Find("digits")!, "mlp");
        File.WriteAllText(Path.Combine(Folder, "notes.txt"), "mine");
        using Tensor value = ones(1);

        Assert.Throws<ArgumentException>(() => ModelFolder.Write(Folder, ModelFolder.Describe(run), [("twice", value), ("twice", value)]));
        using (TrainedModel kept = TrainedModel.Load(run)) Assert.Equal(first, ParameterChecksum.Of(kept.Module));
        Save(Workload.Find("hospitals")!, "mlp");

        Assert.Equal("hospitals", ModelFolder.Describe(run).Architecture.Workload);
        Assert.Equal("mine", File.ReadAllText(Path.Combine(Folder, "notes.txt")));
        Assert.Equal([Folder], Directory.GetFileSystemEntries(run));
    }

    [Theory]
    [InlineData("version", "2", "upgrade")]
    [InlineData("format", "\"tfjs\"", "format")]
    [InlineData("architecture", "null", "damaged")]
    [InlineData("labels", "[null]", "damaged")]
    [InlineData("weights_sha256", "\"00\"", "checksum")]
    public void Newer_foreign_or_damaged_folder_is_refused(string field, string value, string expected)
    {
        Save(Workload.Find("digits")!, "mlp");
        string file = Path.Combine(Folder, "model.json");
        JsonNode json = JsonNode.Parse(File.ReadAllText(file))!;
        json[field] = JsonNode.Parse(value);
        File.WriteAllText(file, json.ToJsonString());

        Assert.Contains(expected, Assert.Throws<InvalidDataException>(() => TrainedModel.Load(run)).Message);
    }

    private string Save(Workload workload, string name)
    {
        using nn.Module<Tensor, Tensor> model = workload.CreateModel(name, seed: 5);
        ModelFolder.Write(Folder, ModelDescription.Of(workload, name), model);
        return ParameterChecksum.Of(model);
    }
}
