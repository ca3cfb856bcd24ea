using Skein.TestKit;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Tests.Pretrained;

public sealed class GgufExporterTests : IDisposable
{
    private const string Config = "config.json", Tokenizer = "tokenizer.json", Generation = "generation_config.json";

    private readonly Fixtures fixtures = new();

    private string Output => Path.Combine(fixtures.Scratch, "model.gguf");

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [InlineData("model_type…gemma3", "gemma3", Config, "{}")]
    [InlineData("hidden_act…gelu", "llama2", Config, """{"hidden_act": "gelu"}""")]
    [InlineData("attention_bias", "qwen3", Config, """{"attention_bias": true}""")]
    [InlineData("head_dim…16 / 4", "qwen2", Config, """{"head_dim": 8}""")]
    [InlineData("rope_scaling.type…llama3", "qwen3", Config,
        """{"rope_scaling": {"type": "llama3", "factor": 2, "low_freq_factor": 1, "high_freq_factor": 4}}""")]
    [InlineData("token 50…vocab_size", "llama2", Config, """{"vocab_size": 50}""")]
    [InlineData("Lowercase", "llama2", Tokenizer, """{"normalizer": {"type": "Lowercase"}}""")]
    [InlineData("add_prefix_space", "qwen3", Tokenizer,
        """{"pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": true, "trim_offsets": true}}""")]
    [InlineData("Unigram", "llama2", Tokenizer, """{"model": {"type": "Unigram", "unk_id": 0, "vocab": [["<unk>", 0]]}}""")]
    [InlineData("dropout", "llama2", Tokenizer, """{"model": {"type": "BPE", "dropout": 0.1, "vocab": {"a": 0}, "merges": []}}""")]
    [InlineData("3 stop tokens…eos_token_id", "llama2", Generation, """{"eos_token_id": [2, 30, 31, 32]}""")]
    public void Feature_that_llama_cpp_lacks_is_refused_by_name(string message, string name, string file, string fields)
    {
        string folder = fixtures.Copy(name);
        if (file == Config) GgufSamples.Reshape(folder, fields);
        else Fixtures.Edit(folder, file, fields);

        MessageAssert.Names(message, Assert.Throws<InvalidDataException>(() => Export(folder)).Message);
        Assert.Empty(Directory.GetFiles(fixtures.Scratch));
    }

    [Theory]
    [InlineData("qwen2", "sliding_window…4 tokens…NFC…0x00")]
    [InlineData("llama2", "byte_fallback…space after a special token")]
    public void Minor_difference_is_named_in_a_warning(string name, string expected)
    {
        IEnumerable<Notice> warnings = Export(Fixtures.PathOf(name)).Where(static notice => notice.Level == NoticeLevel.Warning);

        MessageAssert.Names(expected, string.Join(' ', warnings));
    }

    [Theory]
    [InlineData("qwen2")]
    [InlineData("prepend")]
    public void Exact_export_has_no_notice(string tokenizer)
    {
        string folder = fixtures.Copy("llama2");
        GgufSamples.WriteTokenizer(folder, tokenizer);
        File.WriteAllText(Path.Combine(folder, "chat_template.jinja"), "{{ bos_token + messages[0].content }}");

        Assert.Empty(Export(folder));
    }

    [Fact]
    public void Failed_or_cancelled_export_keeps_the_earlier_file()
    {
        string folder = fixtures.Copy("llama2", static weights =>
        {
            weights["lm_head.weight"].fill_(-1e6);
            return weights;
        });
        File.WriteAllText(Output, "earlier");

        MessageAssert.Names("output.weight…fp16", Assert.Throws<ArgumentException>(() => Export(folder, GgufDtype.Float16)).Message);
        Assert.Throws<OperationCanceledException>(
            () => GgufExporter.Export(PretrainedModel.Open(folder), Output, cancellationToken: new(canceled: true)));
        Assert.Equal("earlier", File.ReadAllText(Assert.Single(Directory.GetFiles(fixtures.Scratch))));
    }

    private IReadOnlyList<Notice> Export(string folder, GgufDtype dtype = GgufDtype.Float32) =>
        GgufExporter.Export(PretrainedModel.Open(folder), Output, dtype, TestContext.Current.CancellationToken);
}
