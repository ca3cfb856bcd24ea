using System.Text.Json;
using Microsoft.Extensions.AI;
using Microsoft.Extensions.DependencyInjection;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>Language models in <c>skein predict</c>, <c>evaluate --generate</c> and a service, in this process.</summary>
public sealed class PromptCommandTests : IDisposable
{
    private const string Prompt = "the lazy dog";

    private readonly JobFederation folder = new();

    // The 24 greedy tokens that transformers has generated.
    private static string Answer => JsonElement.Parse(File.ReadAllText($"{Model("llama2")}/expected.json"))
        .GetProperty("text").GetString()![Prompt.Length..];

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData("prompts.jsonl", """{"id": 7, "prompt": "the"}""", $$"""{"id": 8, "prompt": "{{Prompt}}"}""")]
    [InlineData("prompts.csv", "id,prompt,completion", "7,the,a", $"8,{Prompt},")]
    [InlineData("texts.tsv", "text\tid", "the\t7", $"{Prompt}\t8")]
    public async Task Predict_writes_the_greedy_text_of_transformers(string name, params string[] lines)
    {
        string output = folder.PathOf("answers.jsonl");

        JsonElement result = await JsonAsync(
            "predict", Model("llama2"), Write(name, lines), "--output", output, "--tokens", "24", "--copy", "id", "--workers", "2");

        JsonElement last = JsonElement.Parse(File.ReadLines(output).Last());
        Assert.Equal((8, Answer), (last.GetProperty("id").GetInt32(), last.GetProperty("prediction").GetString()));
        Assert.Equal(2, result.GetProperty("rows").GetInt32());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Generate_adds_two_metrics_to_the_loss()
    {
        string data = Write("pairs.csv", "prompt,completion", $"{Prompt},{Answer}", $"{Prompt},the fox");
        JsonElement plain = (await JsonAsync("evaluate", Model("llama2"), data)).GetProperty("metrics");

        JsonElement metrics = (await JsonAsync("evaluate", Model("llama2"), data, "--generate", "--tokens", "24")).GetProperty("metrics");

        Assert.Equal(
            ["loss", "perplexity", "bits_per_byte", "exact_match", "chrf"], metrics.EnumerateObject().Select(static metric => metric.Name));
        Assert.Equal(plain.GetProperty("loss").GetDouble(), metrics.GetProperty("loss").GetDouble(), 1e-5);
        Assert.Equal(0.5, metrics.GetProperty("exact_match").GetDouble());
        // From sacreBLEU 2.6.0.
        Assert.Equal(77.69548443709542, metrics.GetProperty("chrf").GetDouble(), 1e-9);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_built_in_model_answers_a_file_like_generate()
    {
        string run = folder.PathOf("run");
        string text = Write("text.txt", [.. Enumerable.Repeat("abcd", 99)]);
        await JsonAsync(
            "train", text, "--task", "language-model", "--model", "gpt-tiny", "--context", "8", "--max-steps", "1", "--run-dir", run);
        string data = Write("pairs.csv", "prompt,completion", "a long prompt,b");

        JsonElement result = await JsonAsync("predict", run, data, "--output", folder.PathOf("answers.jsonl"), "--tokens", "20");

        JsonElement generated = await JsonAsync("generate", run, "--prompt", "a long prompt", "--tokens", "20", "--temperature", "0");
        JsonElement row = JsonElement.Parse(File.ReadAllText(folder.PathOf("answers.jsonl")));
        Assert.Equal(generated.GetProperty("text").GetString(), row.GetProperty("prediction").GetString());
        Assert.Equal("truncated", result.GetProperty("notices").EnumerateArray().Single().GetProperty("code").GetString());
        JsonElement metrics = (await JsonAsync("evaluate", run, data, "--generate", "--tokens", "20")).GetProperty("metrics");
        Assert.Equal(0, metrics.GetProperty("exact_match").GetDouble());
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_text_that_outgrows_the_context_gets_one_note()
    {
        const string Dropped = "context of 8 tokens, so the model no longer saw its start";
        string run = folder.PathOf("run");
        string text = Write("text.txt", [.. Enumerable.Repeat("abcd", 99)]);
        await JsonAsync(
            "train", text, "--task", "language-model", "--model", "gpt-tiny", "--context", "8", "--max-steps", "1", "--run-dir", run);
        string[] generate = ["generate", run, "--prompt", "abcd", "--texts", "3", "--tokens"];

        // The fifth new token is chosen from exactly eight.
        Assert.Empty((await InProcess.RunAsync([.. generate, "5"])).Errors);
        MessageAssert.Names($"note: …{Dropped}", Assert.Single((await InProcess.RunAsync([.. generate, "6"])).Errors));
        JsonElement result = await JsonAsync(
            "predict", run, Write("prompts.csv", "prompt", "abcd"), "--output", folder.PathOf("answers.jsonl"), "--tokens", "6");
        Assert.Equal("dropped-context", result.GetProperty("notices").EnumerateArray().Single().GetProperty("code").GetString());

        var logger = new RecordingLogger();
        using var client = Workloads.SkeinChatClient.Load(run);
        client.Logger = logger;
        await client.GetResponseAsync("abcd", new() { MaxOutputTokens = 5 }, TestContext.Current.CancellationToken);
        Assert.Empty(logger.Warnings);
        await client.GetResponseAsync("abcd", new() { MaxOutputTokens = 6 }, TestContext.Current.CancellationToken);
        await client.GetResponseAsync("abcd", new() { MaxOutputTokens = 20 }, TestContext.Current.CancellationToken);
        Assert.Contains(Dropped, Assert.Single(logger.Warnings), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--top-k requires --generate", "evaluate llama2 --top-k 3")]
    [InlineData("…holds BERT…", "evaluate bert --generate")]
    [InlineData("--threshold does not apply…", "predict llama2 --threshold 0.5")]
    [InlineData("…temperature is -1…", "predict llama2 --temperature -1")]
    [InlineData("…--skip-bad-rows", "predict llama2 --skip-bad-rows")]
    [InlineData("--chat-template absent.jinja is no file", "predict llama2 --chat-template absent.jinja")]
    public async Task An_option_that_does_not_fit_is_refused(string message, string command)
    {
        string[] words = command.Split(' ');
        string[] output = words[0] == "predict" ? ["--output", folder.PathOf("answers.csv")] : [];
        string data = Write("a.csv", "prompt,completion", "a,b");

        await InProcess.RefusesAsync(message, [words[0], Model(words[1]), data, .. words[2..], .. output]);

        Assert.False(File.Exists(folder.PathOf("answers.csv")));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task One_line_registers_a_chat_client()
    {
        IServiceCollection services = new ServiceCollection().AddSkeinChatClient(Model("llama2"));
        services.AddSkeinChatClient("small", Model("gpt2"));
        await using ServiceProvider provider = services.BuildServiceProvider();

        ChatResponse response = await provider.GetRequiredService<IChatClient>()
            .GetResponseAsync(Prompt, new() { MaxOutputTokens = 24 }, TestContext.Current.CancellationToken);

        Assert.Equal((Answer, ChatFinishReason.Length), (response.Text, response.FinishReason));
        Assert.Equal("gpt2", provider.GetRequiredKeyedService<IChatClient>("small").GetService<ChatClientMetadata>()!.DefaultModelId);
        Assert.Throws<FileNotFoundException>(() => services.AddSkeinChatClient(folder.PathOf("absent")));
    }

    private static string Model(string name) => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{name}");

    private static async Task<JsonElement> JsonAsync(params string[] arguments) =>
        JsonElement.Parse((await InProcess.SucceedsAsync([.. arguments, "--json"]))[^1]);

    private string Write(string name, params string[] lines)
    {
        File.WriteAllLines(folder.PathOf(name), lines);
        return folder.PathOf(name);
    }
}
