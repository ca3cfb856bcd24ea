using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.Extensions.AI;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Reasoning, tools and structured output, from the command to the middleware of Microsoft.Extensions.AI.</summary>
[Trait("Tier", "Full")]
public sealed class ChatContractTests : IDisposable
{
    private const string Template = """
        {% for m in messages %}{{ m.role[0] }}:{% if m.reasoning_content %}<think>{{ m.reasoning_content }}</think>{% endif %}
        {{- m.content }}{% for c in m.tool_calls or [] %}[{{ c.function.name }}{{ c.function.arguments | tojson }}]{% endfor %}
        {{- eos_token }}{% endfor %}{{ 'a:' if add_generation_prompt }}
        """;

    private const string Chats = """
        [{"messages": [{"role": "user", "content": "7"}, {"role": "assistant", "reasoning_content": "odd", "content": "fox"}]},
         {"messages": [{"role": "user", "content": "3"}, {"role": "assistant", "tool_calls": [{"name": "g", "arguments": {"x": 3}}]},
                       {"role": "tool", "content": "6"}, {"role": "assistant", "content": "lazy"}]}]
        """;

    private readonly JobFederation folder = new();

    private enum Shade { Grün, Weiß }

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_fine_tuned_model_reasons_apart_from_its_answer_and_calls_functions()
    {
        string data = Write("chats.json", Chats), run = folder.PathOf("run"), answers = folder.PathOf("answers.csv");
        await InProcess.SucceedsAsync(
            "train", data, "--test-data", data, "--model", CreateModel(isByteLevel: false),
            "--chat-template", Write("chat.jinja", Template), "--epochs", "150", "--learning-rate", "0.02", "--run-dir", run);

        await InProcess.SucceedsAsync("predict", run, data, "--output", answers);
        Assert.Equal(["prediction,reasoning", "fox,odd", "lazy,\"\""], File.ReadLines(answers));
        JsonElement score = JsonElement.Parse((await InProcess.SucceedsAsync("evaluate", run, data, "--generate", "--json"))[^1]);
        Assert.Equal(1, score.GetProperty("metrics").GetProperty("exact_match").GetDouble());
        Assert.Equal(["fox"], (await InProcess.RunAsync("generate", run, "--prompt", "7")).Output);
        string summary = File.ReadAllText(Path.Combine(run, "summary.json"));
        Assert.Equal(2, summary.AsSpan().Count("\"fox\""));

        List<int> arguments = [];
        using IChatClient chat = SkeinChatClient.Load(run).AsBuilder().UseFunctionInvocation().Build();
        var options = new ChatOptions { Tools = [AIFunctionFactory.Create(Double, "g")] };
        Assert.Equal("lazy", (await chat.GetResponseAsync("3", options, Token)).Text);
        Assert.Equal("lazy", (await chat.GetStreamingResponseAsync("3", options, Token).ToChatResponseAsync(Token)).Text);
        Assert.Equal([3, 3], arguments);

        int Double(int x)
        {
            arguments.Add(x);
            return 2 * x;
        }
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Even_a_random_model_answers_with_the_requested_type(bool isByteLevel)
    {
        using var chat = SkeinChatClient.Load(CreateModel(isByteLevel));
        HashSet<Paint> answers = [];
        for (int seed = 0; seed < 20; seed++)
        {
            var options = new ChatOptions { Temperature = 9, Seed = seed };
            answers.Add((await chat.GetResponseAsync<Paint>("a", options, cancellationToken: Token)).Result);
        }

        Assert.Equal(4, answers.Count);
    }

    // A random Llama whose tokens are single bytes, so that ü and ß take two each.
    private string CreateModel(bool isByteLevel)
    {
        string model = Directory.CreateDirectory(folder.PathOf("base")).FullName;
        string fixture = Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2");
        foreach (string file in Directory.GetFiles(fixture)) File.Copy(file, Path.Combine(model, Path.GetFileName(file)));
        string[] bytes = isByteLevel ? ["Ã", "¼", "Ł"] : ["<0xC3>", "<0xBC>", "<0x9F>"];
        IEnumerable<string> letters = "abcdefghijklmnopqrstuvwxyzGW367 \":,/<>[]{}".Select(static letter => $"{letter}");
        string[] tokens = ["<unk>", "<s>", "</s>", .. bytes, .. letters];
        JsonNode tokenizer = JsonNode.Parse(File.ReadAllText($"{model}/tokenizer.json"))!;
        tokenizer["pre_tokenizer"] = null;
        tokenizer["decoder"] = JsonSerializer.SerializeToNode(
            new { type = isByteLevel ? "ByteLevel" : "ByteFallback", add_prefix_space = false, trim_offsets = false });
        tokenizer["model"] = JsonNode.Parse("""{"type": "BPE", "merges": []}""");
        tokenizer["model"]!["vocab"] = JsonSerializer.SerializeToNode(tokens.Index().ToDictionary(one => one.Item, one => one.Index));
        Write("base/tokenizer.json", tokenizer.ToJsonString());
        return model;
    }

    private string Write(string name, string text)
    {
        File.WriteAllText(folder.PathOf(name), text);
        return folder.PathOf(name);
    }

    private sealed record Paint(Shade Hue, bool Wet);
}
