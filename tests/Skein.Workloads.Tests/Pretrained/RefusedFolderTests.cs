using Skein.TestKit;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

public sealed class RefusedFolderTests : IDisposable
{
    private const string Norm = "model.norm.weight";

    private readonly Fixtures fixtures = new();

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [InlineData("llama2", """{"model_type": "gemma", "architectures": ["GemmaForCausalLM"]}""", "gemma…GemmaForCausalLM")]
    [InlineData("llama2", """{"architectures": ["LlamaForSequenceClassification"]}""", "LlamaForSequenceClassification")]
    [InlineData("llama2", """{"quantization_config": {"quant_method": "gptq"}}""", "quantization_config…gptq")]
    [InlineData("llama2", """{"auto_map": {"AutoModelForCausalLM": "own.Model"}}""", "auto_map")]
    [InlineData("llama2", """{"rope_scaling": {"type": "dynamic", "factor": 2}}""", "rope_scaling.type…dynamic")]
    [InlineData("llama2", """{"rope_scaling": {"type": "linear"}}""", "rope_scaling.factor…missing")]
    [InlineData("qwen3", """{"rope_parameters": {"rope_type": "yarn", "factor": 4}}""", "rope_parameters.rope_type…yarn")]
    [InlineData("llama2", """{"partial_rotary_factor": 0.5}""", "partial_rotary_factor…0.5")]
    [InlineData("llama2", """{"hidden_act": "relu2"}""", "hidden_act…relu2")]
    [InlineData("llama2", """{"hidden_size": "16"}""", "hidden_size…number")]
    [InlineData("llama2", """{"num_hidden_layers": 1000000}""", "num_hidden_layers…1024")]
    [InlineData("llama2", """{"num_key_value_heads": 3}""", "4…3 key-value heads")]
    [InlineData("llama2", """{"num_hidden_layers": 3}""", "lack model.layers.2.input_layernorm.weight")]
    [InlineData("llama2", """{"attention_bias": false}""", "hold model.layers.0.self_attn.k_proj.bias")]
    [InlineData("llama2", """{"vocab_size": 100}""", "model.embed_tokens.weight…[96, 16]…[100, 16]")]
    [InlineData("llama2", """{"tie_word_embeddings": true}""", "lm_head.weight differs…tie_word_embeddings")]
    [InlineData("llama3", """{"tie_word_embeddings": false}""", "lack lm_head.weight")]
    [InlineData("qwen2", """{"layer_types": ["linear_attention", "full_attention"]}""", "layer_types…linear_attention")]
    [InlineData("gpt2", """{"scale_attn_by_inverse_layer_idx": true}""", "scale_attn_by_inverse_layer_idx")]
    [InlineData("gemma3", """{"final_logit_softcapping": 30}""", "final_logit_softcapping…30")]
    [InlineData("gemma3", """{"use_bidirectional_attention": true}""", "use_bidirectional_attention")]
    [InlineData("phi4", """{"rope_scaling": {"type": "longrope", "short_factor": [1]}}""", "short_factor…numbers")]
    [InlineData("smollm3", """{"no_rope_layers": [1]}""", "no_rope_layers…2 entries")]
    [InlineData("gpt2", """{"scale_attn_weights": false}""", "scale_attn_weights")]
    [InlineData("bert", """{"position_embedding_type": "relative_key"}""", "position_embedding_type…relative_key")]
    [InlineData("bert", """{"is_decoder": true}""", "is_decoder")]
    [InlineData("bert", """{"pad_token_id": 96}""", "pad_token_id…96")]
    public void Setting_that_would_change_the_result_is_named(string name, string fields, string named)
    {
        string folder = fixtures.Copy(name);
        Fixtures.Edit(folder, "config.json", fields);

        AssertRefused(named, folder);
    }

    [Fact]
    public void Integer_weights_are_named() => AssertRefused(
        $"{Norm}…Int8", fixtures.Copy("llama2", static tensors => new Dictionary<string, Tensor>(tensors) { [Norm] = ones(16, int8) }));

    [Fact]
    public void NaN_weights_are_named() => AssertRefused(
        $"NaN…{Norm}", fixtures.Copy("llama2", static tensors => new Dictionary<string, Tensor>(tensors) { [Norm] = zeros(16) / 0 }));

    [Fact]
    public void Missing_shard_is_named()
    {
        string folder = fixtures.Copy("llama3");
        File.Delete(Path.Combine(folder, "model-00002-of-00002.safetensors"));

        AssertRefused("model-00002-of-00002.safetensors", folder);
    }

    [Fact]
    public void Index_may_not_point_outside_its_folder()
    {
        string folder = fixtures.Copy("llama3");
        fixtures.Copy("llama2");
        Fixtures.Edit(folder, "model.safetensors.index.json", $$$"""{"weight_map": {"{{{Norm}}}": "../llama2/model.safetensors"}}""");

        AssertRefused("../llama2/model.safetensors…same directory", folder);
    }

    [Theory]
    [InlineData("model.safetensors")]
    [InlineData("tokenizer.json")]
    public void Git_LFS_pointer_is_recognized(string file)
    {
        string folder = fixtures.Copy("llama2");
        File.WriteAllText(Path.Combine(folder, file), "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n");

        AssertRefused($"{file}…git lfs pull", folder);
    }

    [Fact]
    public void Pickled_weights_alone_are_refused()
    {
        string folder = fixtures.Copy("llama2");
        File.Move(Path.Combine(folder, "model.safetensors"), Path.Combine(folder, "pytorch_model.bin"));

        AssertRefused("pytorch_model.bin…save_pretrained", folder);
    }

    // Without Skein's checks, the native library aborts the process on all but the first two.
    [Theory]
    [InlineData("""{"model": null}""", "model")]
    [InlineData("""{"pre_tokenizer": {"type": "Unheard"}}""", "not a valid tokenizer")]
    [InlineData("""{"normalizer": {"type": "Precompiled", "precompiled_charsmap": null}}""", "precompiled_charsmap")]
    [InlineData("""{"decoder": {"type": "Strip", "content": "a", "start": 1, "stop": 1}}""", "decoder.stop")]
    [InlineData(
        """{"model": {"vocab": {"a": 0}, "merges": [["a", "a"]], "continuing_subword_prefix": "##"}}""", "continuing_subword_prefix")]
    [InlineData(
        """{"post_processor": {"type": "TemplateProcessing", "single": [{"SpecialToken": {"id": "X", "type_id": 0}}], "pair": [], """
            + """ "special_tokens": {}}}""",
        "post_processor.single…X")]
    public void Malformed_tokenizer_is_refused(string fields, string named)
    {
        string folder = fixtures.Copy("llama2");
        Fixtures.Edit(folder, "tokenizer.json", fields);

        AssertRefused($"tokenizer.json…{named}", folder);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("llama2", "tokenizer.json")]
    [InlineData("bert", "tokenizer.json")]
    [InlineData("qwen2", "tokenizer.json")]
    [InlineData("qwen2", "config.json")]
    public void Mutated_file_is_accepted_or_refused(string name, string file)
    {
        string folder = fixtures.Copy(name), path = Path.Combine(folder, file);
        Fuzz.Run(
            [File.ReadAllBytes(path)], 150,
            content =>
            {
                File.WriteAllBytes(path, content);
                PretrainedTokenizer tokenizer = PretrainedModel.Open(folder).Tokenizer;
                tokenizer.Continuation([.. tokenizer.Encode("the naïve fox")], 0);
            },
            maxBytes: 32 << 20);
    }

    [Fact]
    public void Generation_setting_that_would_change_the_text_is_named()
    {
        string folder = fixtures.Copy("llama2");
        Fixtures.Edit(folder, "generation_config.json", """{"no_repeat_ngram_size": 3}""");

        var error = Assert.Throws<InvalidDataException>(PretrainedModel.Open(folder).ReadGenerationOptions);

        MessageAssert.Names("no_repeat_ngram_size…3", error.Message);
    }

    private static void AssertRefused(string named, string folder) => MessageAssert.Names(named, Assert.Throws<InvalidDataException>(() =>
    {
        var pretrained = PretrainedModel.Open(folder);
        pretrained.Tokenizer.Encode("the fox");
        Fixtures.Create(pretrained).Dispose();
    }).Message);
}
