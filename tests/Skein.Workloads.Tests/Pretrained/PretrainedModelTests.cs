using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.TestKit;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Pretrained.Families;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

[Trait("Kind", "Numeric")]
public sealed class PretrainedModelTests : IDisposable
{
    private readonly Fixtures fixtures = new();

    public static TheoryData<string> LanguageModels => [.. Fixtures.LanguageModels];

    public static TheoryData<string> Models => [.. Fixtures.LanguageModels, .. Fixtures.Classifiers];

    public void Dispose() => fixtures.Dispose();

    [Fact]
    public void Every_family_has_a_fixture() => Assert.Equal(
        PretrainedFamily.All.Select(static family => family.Type).Order(),
        Fixtures.LanguageModels.Concat(Fixtures.Classifiers).Select(static name => Fixtures.Open(name).ModelType).Distinct().Order());

    [Theory]
    [MemberData(nameof(Models))]
    public void Logits_match_transformers(string name) => Fixtures.AssertLogitsOf(name, Fixtures.PathOf(name));

    [Theory]
    [MemberData(nameof(Models))]
    public void Token_ids_match_transformers(string name)
    {
        JsonNode expected = Fixtures.ExpectedTexts(name);
        PretrainedTokenizer tokenizer = Fixtures.Open(name).Tokenizer;

        Assert.Equal(expected["ids"].Deserialize<int[][]>(), expected["texts"].Deserialize<string[]>()!.Select(tokenizer.Encode));
    }

    [Theory]
    [MemberData(nameof(LanguageModels))]
    [Trait("Tier", "Full")]
    public void Greedy_text_matches_transformers(string name)
    {
        JsonNode expected = Fixtures.ExpectedTexts(name);
        PretrainedModel pretrained = Fixtures.Open(name);
        using nn.Module<Tensor, Tensor> model = pretrained.LoadLanguageModel(WeightDtype.AsStored);
        GenerationOptions greedy = pretrained.ReadGenerationOptions() with { Temperature = 0, Tokens = (int)expected["tokens"]! };
        string prompt = (string)expected["prompt"]!;

        string text = new TextGenerator(model, pretrained.Tokenizer, pretrained.Context).Generate(prompt, greedy);

        Assert.Equal((string)expected["text"]!, prompt + text);
    }

    [Fact]
    public void Generation_ends_at_the_end_of_sequence_token()
    {
        string folder = fixtures.Copy("llama2");
        Fixtures.Edit(folder, "generation_config.json", $$"""{"eos_token_id": [2, {{Fixtures.Open("llama2").Tokenizer.IdOf("v")}}]}""");
        var pretrained = PretrainedModel.Open(folder);
        using nn.Module<Tensor, Tensor> model = pretrained.CreateLanguageModel();
        var generator = new TextGenerator(model, pretrained.Tokenizer, pretrained.Context);

        string text = generator.Generate("the lazy dog", pretrained.ReadGenerationOptions() with { Temperature = 0 });

        Assert.Equal(((string)Fixtures.ExpectedTexts("llama2")["text"]!).Split('v')[0], "the lazy dog" + text);
        Assert.InRange(generator.GeneratedTokens, 1, 24);
    }

    [Fact]
    public void Bert_uses_token_types_and_the_attention_mask()
    {
        using var scope = NewDisposeScope();
        PretrainedModel pretrained = Fixtures.Open("bert");
        using nn.Module<Tensor, Tensor> model = pretrained.CreateClassifier(3);
        Dictionary<string, Tensor> expected = Fixtures.ExpectedTensors("bert");

        Fixtures.AssertClose(expected["pair_logits"], model.call(expected["pairs"]));
        Assert.Equal(["card", "payment", "other"], pretrained.Labels);
        Assert.Empty(pretrained.NewModules(3));
        Assert.Equal(["layers.3.classifier"], pretrained.NewModules(5));
    }

    [Fact]
    public void Bert_without_a_head_keeps_its_encoder_and_gets_a_new_head()
    {
        using var scope = NewDisposeScope();
        string folder = fixtures.Copy("bert", static tensors => tensors
            .Where(static entry => entry.Key.Split('.') is ["bert", not "pooler", ..])
            .ToDictionary(static entry => entry.Key["bert.".Length..], static entry => entry.Value));
        Fixtures.Edit(folder, "config.json", """{"architectures": ["BertModel"]}""");
        var pretrained = PretrainedModel.Open(folder);
        using nn.Module<Tensor, Tensor> model = pretrained.CreateClassifier(7), whole = Fixtures.Open("bert").CreateClassifier(3);

        Assert.Empty(pretrained.Labels);
        Assert.Equal(["layers.3.pooler", "layers.3.classifier"], pretrained.NewModules(7));
        Assert.Equal([4, 7], model.call(Fixtures.ExpectedTensors("bert")["input_ids"]).shape);
        Assert.All(model.parameters().SkipLast(4).Zip(whole.parameters()), static pair => Assert.True(pair.First.Equals(pair.Second)));
    }

    [Fact]
    public void Early_BERT_names_and_pretraining_heads_are_accepted() => Fixtures.AssertLogitsOf("bert", fixtures.Copy(
        "bert",
        static tensors => tensors
            .ToDictionary(
                static one => one.Key.Replace("Norm.weight", "Norm.gamma").Replace("Norm.bias", "Norm.beta"), static one => one.Value)
            .Append(new("bert.embeddings.position_ids", arange(64)))
            .Append(new("cls.predictions.bias", zeros(96)))));

    [Fact]
    public void GPT2_without_the_prefix_and_with_mask_buffers_is_accepted() => Fixtures.AssertLogitsOf("gpt2", fixtures.Copy(
        "gpt2",
        static tensors => tensors.ToDictionary(static entry => entry.Key["transformer.".Length..], static entry => entry.Value)
            .Append(new("h.0.attn.bias", ones(1, 1, 64, 64)))));

    [Fact]
    public void Tied_weight_may_be_stored_twice_with_equal_values() => Fixtures.AssertLogitsOf(
        "llama3", fixtures.Copy("llama3", static tensors => tensors.Append(new("lm_head.weight", tensors["model.embed_tokens.weight"]))));

    [Theory]
    [InlineData("llama3", """
        {"rope_parameters": null, "rope_theta": 100, "rope_scaling":
          {"rope_type": "llama3", "factor": 8, "low_freq_factor": 1, "high_freq_factor": 4, "original_max_position_embeddings": 32}}
        """)]
    [InlineData("gemma3", """
        {"rope_parameters": null, "rope_theta": 900, "rope_local_base_freq": 50, "rope_scaling": {"rope_type": "linear", "factor": 4},
          "layer_types": null, "sliding_window_pattern": 2}
        """)]
    [InlineData("phi4", """
        {"rope_parameters": null, "rope_theta": 100, "partial_rotary_factor": 0.75, "auto_map": {"AutoModelForCausalLM": "own.Phi3"},
          "rope_scaling": {"type": "longrope", "short_factor": [1, 1.5, 2], "long_factor": [2, 5, 9]}}
        """)]
    [InlineData("smollm3", """{"rope_parameters": null, "no_rope_layers": null, "layer_types": null}""")]
    public void Fields_of_transformers_4_give_the_same_logits(string name, string fields)
    {
        string folder = fixtures.Copy(name);
        Fixtures.Edit(folder, "config.json", fields);

        Fixtures.AssertLogitsOf(name, folder);
    }

    [Theory]
    [InlineData("distilbert", "vocab_projector.bias")]
    [InlineData("xlm-roberta", "lm_head.dense.weight")]
    [InlineData("xlm-roberta", "pooler.dense.weight")]
    public void Pretraining_heads_of_other_encoders_are_dropped(string name, string weight) =>
        Fixtures.AssertLogitsOf(name, fixtures.Copy(name, tensors => tensors.Append(new(weight, zeros(3)))));

    [Fact]
    [Trait("Platform", "Unix")]
    public void Symbolic_links_of_a_hub_cache_are_followed()
    {
        string snapshot = Directory.CreateDirectory(Path.Combine(fixtures.Scratch, "snapshot")).FullName;
        foreach (string file in Directory.GetFiles(fixtures.Copy("llama3")).Select(Path.GetFileName).OfType<string>())
        {
            File.CreateSymbolicLink(Path.Combine(snapshot, file), $"../llama3/{file}");
        }

        Fixtures.AssertLogitsOf("llama3", snapshot);
    }

    [Fact]
    public void Tokenizer_has_its_special_tokens_and_chat_template()
    {
        PretrainedTokenizer llama = Fixtures.Open("llama2").Tokenizer, qwen = Fixtures.Open("qwen2").Tokenizer;

        Assert.Equal((new("<s>", 1), new("</s>", 2), null, null), (llama.BosToken, llama.EosToken, llama.PadToken, llama.ChatTemplate));
        Assert.Equal(llama.Encode("the fox").Skip(1), llama.Encode("the fox", addSpecialTokens: false));
        Assert.StartsWith("{% for message in messages %}", qwen.ChatTemplate);
        Assert.Equal("the café</s>", qwen.Decode(qwen.Encode("the café</s>")));
    }

    [Fact]
    public void Tokenizer_of_llama2c_merges_by_score_and_falls_back_to_bytes()
    {
        string folder = fixtures.Copy("llama2");
        File.Delete(Path.Combine(folder, "tokenizer.json"));
        (string Text, float Score)[] tokens =
        [
            ("<unk>", 0), ("\n<s>\n", 0), ("\n</s>\n", 0), .. Enumerable.Range(0, 256).Select(static value => ($"<0x{value:X2}>", 0f)),
            (" a", -2), ("ab", -1), (" ", -3), ("a", -4), ("b", -5),
        ];
        using (var writer = new BinaryWriter(File.Create(Path.Combine(folder, "tok512.bin"))))
        {
            writer.Write(7);
            foreach ((string text, float score) in tokens)
            {
                writer.Write(score);
                writer.Write(text.Length);
                writer.Write(text.ToCharArray());
            }
        }

        var tokenizer = new PretrainedTokenizer(folder, new SettingsFile("config.json", []), tokens.Length);

        Assert.Equal([1, 261, 260, 259, 3 + 0xC3, 3 + 0xA9], tokenizer.Encode("ab aé"));
        Assert.Equal("ab aé", tokenizer.Decode(tokenizer.Encode("ab aé", addSpecialTokens: false)));
        MessageAssert.Names(
            "tok512.bin…261…96", Assert.Throws<InvalidDataException>(() => PretrainedModel.Open(folder).Tokenizer.Encode("ab")).Message);
    }
}
