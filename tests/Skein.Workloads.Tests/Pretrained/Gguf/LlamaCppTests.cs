using System.Text.Json.Nodes;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Pretrained;

/// <summary>Runs exported GGUF files in the real llama.cpp.</summary>
[Trait("Tier", "Full")]
public sealed class LlamaCppTests : IDisposable
{
    private const string Turns = "{% for message in messages %}{{ message.role + ': ' + message.content + eos_token }}{% endfor %}";

    private static readonly int[] Prompt = [1, 40, 17, 63, 8, 71, 25, 52, 33, 12, 80, 44, 21];

    private readonly Fixtures fixtures = new();

    public void Dispose() => fixtures.Dispose();

    [Theory]
    [InlineData("llama2")] // biases, linear RoPE scaling
    [InlineData("llama3")] // tied head, GQA, its own head_dim and RoPE scaling, bf16 in shards
    [InlineData("mistral")]
    [InlineData("qwen2")]
    [InlineData("qwen3")]
    public async Task Float32_file_has_the_logits_and_greedy_text_of_the_model(string name)
    {
        string folder = fixtures.Copy(name);
        Fixtures.Edit(folder, "config.json", """{"sliding_window": null, "layer_types": null}""");
        // With byte-level tokens, a random model writes invalid UTF-8, which the server refuses to return.
        File.Copy(Path.Combine(Fixtures.PathOf("llama2"), "tokenizer.json"), Path.Combine(folder, "tokenizer.json"), overwrite: true);
        var model = PretrainedModel.Open(folder);
        using LlamaServer server = await ServeAsync(model);

        await AssertLogitsAsync(model, server, tolerance: 1e-4);
        JsonNode answer = await server.PostAsync("completion", new { Prompt, n_predict = 24, temperature = 0, repeat_penalty = 1 });

        using nn.Module<Tensor, Tensor> network = model.CreateLanguageModel();
        var generator = new TextGenerator(network, model.Tokenizer, model.Context);
        GenerationOptions greedy = model.ReadGenerationOptions() with { Tokens = 24, RepetitionPenalty = 1 };
        string expected = generator.Generate(Prompt, greedy, count: 1)[0];
        Assert.NotEmpty(expected);
        Assert.Equal(expected, (string?)answer["content"]);
    }

    [Theory]
    [InlineData(GgufDtype.Float16, 0.005)]
    [InlineData(GgufDtype.BFloat16, 0.04)]
    [InlineData(GgufDtype.Int8, 0.1)]
    public async Task Smaller_file_has_nearly_the_same_logits(GgufDtype dtype, double tolerance)
    {
        string folder = fixtures.Copy("llama2");
        // The embedding takes several chunks, and the down projection cannot be quantized.
        GgufSamples.Reshape(folder, """{"hidden_size": 64, "intermediate_size": 43, "vocab_size": 1100}""");
        var model = PretrainedModel.Open(folder);
        using LlamaServer server = await ServeAsync(model, dtype);

        await AssertLogitsAsync(model, server, tolerance);
    }

    [Theory]
    [InlineData("gpt2")]
    [InlineData("smollm")]
    [InlineData("qwen2")]
    [InlineData("qwen3.5")]
    [InlineData("llama3")]
    [InlineData("llama3 with merges")]
    [InlineData("prepend")]
    public async Task Token_ids_match_in_every_script(string tokenizer)
    {
        string folder = fixtures.Copy("llama2");
        GgufSamples.WriteTokenizer(folder, tokenizer);
        var model = PretrainedModel.Open(folder);
        using LlamaServer server = await ServeAsync(model);

        foreach (string text in GgufSamples.Texts.Append(" the 🦙</s>tea<think é> for"))
        {
            Assert.Equal(model.Tokenizer.Encode(text), await server.TokenizeAsync(text));
        }
    }

    [Theory]
    [InlineData("llama3", "{{ bos_token }}" + Turns)]
    [InlineData("prepend", Turns + "{{ unk_token }}")]
    [InlineData("first", Turns)]
    [InlineData("first", null)]
    public async Task Chat_gets_the_tokens_of_training(string tokenizer, string? template)
    {
        string folder = fixtures.Copy("llama2");
        GgufSamples.WriteTokenizer(folder, tokenizer);
        template ??= PromptFormat.WriteAlpaca(PretrainedModel.Open(folder));
        File.WriteAllText(Path.Combine(folder, "chat_template.jinja"), template);
        var model = PretrainedModel.Open(folder);
        ChatMessage[] messages = [new("user", "the tea"), new("assistant", "paid"), new("user", "more\n\nfor\n\nthe café")];
        using LlamaServer server = await ServeAsync(model);

        JsonNode rendered = await server.PostAsync("apply-template", new { messages });

        string expected = ChatTemplate.Of(model).Render(messages, addGenerationPrompt: true);
        Assert.Equal(model.Tokenizer.Encode(expected, addSpecialTokens: false), await server.TokenizeAsync((string)rendered["prompt"]!));
    }

    [Fact]
    public async Task Model_without_a_template_continues_a_message_as_it_is()
    {
        PretrainedModel model = Fixtures.Open("llama3");
        ChatMessage[] messages = [new("user", "the lazy dog")];
        using LlamaServer server = await ServeAsync(model);

        JsonNode rendered = await server.PostAsync("apply-template", new { messages });

        Assert.Equal("the lazy dog", (string?)rendered["prompt"]);
    }

    [Fact]
    public async Task Every_stop_token_ends_the_text()
    {
        string folder = fixtures.Copy("llama2");
        Fixtures.Edit(folder, "generation_config.json", """{"eos_token_id": [30, 2, 31]}""");
        using LlamaServer server = await ServeAsync(PretrainedModel.Open(folder));

        foreach ((int token, string reason) in new[] { (2, "eos"), (30, "eos"), (31, "eos"), (32, "limit") })
        {
            int[][] forced = [[token, 100]];
            JsonNode answer = await server.PostAsync("completion", new { Prompt, n_predict = 3, logit_bias = forced });
            Assert.Equal(reason, (string?)answer["stop_type"]);
        }
    }

    private static async Task AssertLogitsAsync(PretrainedModel model, LlamaServer server, double tolerance)
    {
        JsonNode answer = await server.PostAsync("completion", new { Prompt, n_predict = 1, n_probs = model.Vocabulary });
        JsonArray tokens = answer["completion_probabilities"]![0]!["top_logprobs"]!.AsArray();
        float[] actual = [.. tokens.OrderBy(static token => (int)token!["id"]!).Select(static token => (float)token!["logprob"]!)];

        using var scope = NewDisposeScope();
        using nn.Module<Tensor, Tensor> network = model.CreateLanguageModel();
        Tensor logits = network.call(tensor(Prompt).to(int64).unsqueeze(0));
        Fixtures.AssertClose(logits[0, -1].log_softmax(0), tensor(actual), tolerance);
    }

    private Task<LlamaServer> ServeAsync(PretrainedModel model, GgufDtype dtype = GgufDtype.Float32)
    {
        string file = Path.Combine(fixtures.Scratch, "model.gguf");
        GgufExporter.Export(model, file, dtype, TestContext.Current.CancellationToken);
        return LlamaServer.StartAsync(file);
    }
}
