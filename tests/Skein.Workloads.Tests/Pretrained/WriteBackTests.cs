using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

public sealed class WriteBackTests : IDisposable
{
    private static readonly string[] Labels = ["yes", "no", "später", "\"maybe\""];

    private readonly Fixtures fixtures = new();

    public static TheoryData<string> Models => PretrainedModelTests.Models;

    private string Output => Path.Combine(fixtures.Scratch, "output");

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [MemberData(nameof(Models))]
    [Trait("Tier", "Full")]
    public void Unchanged_model_is_saved_with_the_tensors_that_transformers_wrote(string name)
    {
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open(name);
        using nn.Module<Tensor, Tensor> model = Fixtures.Create(pretrained);

        pretrained.Save(Output, model);

        Dictionary<string, Tensor> expected = SafeTensors.Read(pretrained.Folder).ToDictionary();
        Dictionary<string, Tensor> saved = SafeTensors.Read(Output).ToDictionary();
        Assert.Equal(expected.Keys.Order(), saved.Keys.Order());
        Assert.All(expected, entry => Fixtures.AssertClose(entry.Value.to(float32), saved[entry.Key], 0));
        Assert.Equal(pretrained.Tokenizer.Encode("the fox"), PretrainedModel.Open(Output).Tokenizer.Encode("the fox"));
    }

    [Theory]
    [MemberData(nameof(Models))]
    [Trait("Tier", "Full")]
    public void Merged_model_has_the_logits_of_the_model_with_adapters(string name)
    {
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open(name);
        using nn.Module<Tensor, Tensor> model = Adapted(pretrained, new() { Rank = 2 });

        pretrained.Save(Output, model, new() { Labels = Labels });

        var saved = PretrainedModel.Open(Output);
        using nn.Module<Tensor, Tensor> merged =
            saved.Family == ModelFamily.Bert ? saved.CreateClassifier(Labels.Length) : saved.CreateLanguageModel();
        Tensor ids = Fixtures.ExpectedTensors(name)["input_ids"];
        Fixtures.AssertClose(model.call(ids), merged.call(ids));
        Assert.Equal(saved.Family == ModelFamily.Bert ? Labels : [], saved.Labels);
        // A bf16 base model must not make from_pretrained round the merged weights.
        Assert.Equal("float32", (string?)JsonNode.Parse(File.ReadAllText(Path.Combine(Output, "config.json")))!["dtype"]);
    }

    [Fact]
    public void Adapter_of_fused_GPT2_projections_reproduces_the_merged_weight()
    {
        const string Layer = "transformer.h.1.attn.c_attn";
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open("gpt2");
        using nn.Module<Tensor, Tensor> model = Adapted(pretrained, new() { Rank = 2, Alpha = 3, Targets = ["query", "value"] });
        string merged = Path.Combine(fixtures.Scratch, "merged");

        pretrained.SaveAdapter(Output, model);
        pretrained.Save(merged, model);

        JsonNode config = JsonNode.Parse(File.ReadAllText(Path.Combine(Output, "adapter_config.json")))!;
        Dictionary<string, Tensor> adapter = SafeTensors.Read(Path.Combine(Output, "adapter_model.safetensors")).ToDictionary();
        Assert.Equal(["transformer.h.0.attn.c_attn", Layer], config["target_modules"].Deserialize<string[]>()!);
        Assert.Equal((4, 6), ((int)config["rank_pattern"]![Layer]!, (int)config["alpha_pattern"]![Layer]!));
        Tensor update = adapter[$"base_model.model.{Layer}.lora_B.weight"].mm(adapter[$"base_model.model.{Layer}.lora_A.weight"]) * 1.5;
        Fixtures.AssertClose(WeightIn(merged), WeightIn(pretrained.Folder) + update.t(), 1e-6);

        static Tensor WeightIn(string folder) => SafeTensors.Read(folder, static name => name == $"{Layer}.weight").Single().Value;
    }

    [Fact]
    public void Adapter_has_a_trained_tied_embedding_under_both_names()
    {
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open("llama3");
        using nn.Module<Tensor, Tensor> model = Adapted(pretrained, new() { Trainable = ["tokens"] });

        pretrained.SaveAdapter(Output, model);

        JsonNode config = JsonNode.Parse(File.ReadAllText(Path.Combine(Output, "adapter_config.json")))!;
        Dictionary<string, Tensor> adapter = SafeTensors.Read(Path.Combine(Output, "adapter_model.safetensors")).ToDictionary();
        Assert.Equal(["model.embed_tokens", "lm_head"], config["modules_to_save"].Deserialize<string[]>()!);
        Fixtures.AssertClose(model.parameters().First(), adapter["base_model.model.model.embed_tokens.weight"], 0);
        Fixtures.AssertClose(model.parameters().First(), adapter["base_model.model.lm_head.weight"], 0);
    }

    [Fact]
    public void Export_replaces_an_earlier_export_and_nothing_else()
    {
        var pretrained = PretrainedModel.Open(fixtures.Copy("llama2"));
        using nn.Module<Tensor, Tensor> model = Adapted(pretrained, new());
        pretrained.Save(Output, model);
        pretrained.SaveAdapter(Output, model);
        Assert.False(File.Exists(Path.Combine(Output, "config.json")));
        File.WriteAllText(Path.Combine(Output, "notes.txt"), "mine");
        string[] before = Files();

        MessageAssert.Names("notes.txt", Assert.Throws<IOException>(() => pretrained.Save(Output, model)).Message);
        Assert.Throws<IOException>(() => pretrained.Save(pretrained.Folder + "/", model));
        Assert.Throws<IOException>(() => pretrained.Save(Path.Combine(Output, "notes.txt"), model));
        Assert.Equal(before, Files());
    }

    [Fact]
    public void Failed_export_leaves_no_file()
    {
        PretrainedModel pretrained = Fixtures.Open("llama2");
        using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel(), other = Fixtures.Open("qwen3").CreateLanguageModel();
        using (no_grad()) model.parameters().Last().fill_(1e6);

        var overflow = Assert.Throws<ArgumentException>(() => pretrained.Save(Output, model, new() { Dtype = float16 }));
        MessageAssert.Names("projection.weight…float16", overflow.Message);
        Assert.Throws<ArgumentException>(() => pretrained.Save(Output, other));
        MessageAssert.Names("no LoRA adapters", Assert.Throws<ArgumentException>(() => pretrained.SaveAdapter(Output, model)).Message);
        Assert.Empty(Directory.GetFileSystemEntries(fixtures.Scratch));
    }

    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task Transformers_and_peft_give_the_logits_of_Skein()
    {
        string? python = await Python.FindAsync("transformers", "peft");
        Assert.SkipWhen(python is null, "no python3 on PATH has transformers and peft (.ci/install puts one in artifacts/tools/bin)");
        string headless = fixtures.Copy("bert", static all => all.Where(static one => one.Key.Split('.') is ["bert", not "pooler", ..]));
        (string Base, LoraOptions Lora)[] cases =
        [
            .. Fixtures.LanguageModels.Concat(Fixtures.Classifiers)
                .Select(static name => (Fixtures.PathOf(name), new LoraOptions { Rank = 2 })),
            (Fixtures.PathOf("phi3"), new() { Targets = ["value", "up"] }),
            (Fixtures.PathOf("gpt2"), new() { Alpha = 2.5, Targets = ["query", "value", "down"] }),
            (Fixtures.PathOf("llama3"), new() { Targets = ["key"], Trainable = ["tokens", "norm2"] }),
            (headless, new() { Trainable = ["pooler", "classifier"] }),
            (headless, new()),
        ];
        foreach ((int index, (string folder, LoraOptions lora)) in cases.Index())
        {
            using var scope = NewDisposeScope();
            var pretrained = PretrainedModel.Open(folder);
            using nn.Module<Tensor, Tensor> model = Adapted(pretrained, lora);
            string output = Path.Combine(Output, $"{index:D2}-{Path.GetFileName(folder)}");
            pretrained.Save(Path.Combine(output, "merged"), model, new() { Labels = Labels });
            pretrained.SaveAdapter(Path.Combine(output, "adapter"), model, new() { Labels = Labels });
            Tensor ids = Fixtures.ExpectedTensors(Path.GetFileName(folder))["input_ids"];
            SafeTensors.Write(Path.Combine(output, "skein.safetensors"), [("input_ids", ids), ("logits", model.call(ids))]);
        }

        (int exitCode, string printed, string errors) =
            await Python.RunAsync(python, Path.Combine(Fixtures.Sources, "check_write_back.py"), Output);
        Assert.True(exitCode == 0, printed + errors);
    }

    // Moves everything trainable away from its initial values, as training would.
    private static nn.Module<Tensor, Tensor> Adapted(PretrainedModel pretrained, LoraOptions options)
    {
        manual_seed(1);
        nn.Module<Tensor, Tensor> model =
            pretrained.Family == ModelFamily.Bert ? pretrained.CreateClassifier(Labels.Length) : pretrained.CreateLanguageModel();
        Lora.Apply(model, options);
        using var noGradient = no_grad();
        foreach (Tensor parameter in model.parameters().Where(static one => one.requires_grad)) parameter.add_(randn_like(parameter) * 0.1);
        return model;
    }

    private string[] Files() => [.. Directory.GetFileSystemEntries(fixtures.Scratch, "*", SearchOption.AllDirectories).Order()];
}
