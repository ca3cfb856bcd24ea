using System.Text;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using Microsoft.Extensions.AI;
using Skein.Workloads.Language.Constraints;
using Skein.Workloads.Trained.Chat;
using Skein.Workloads.Trained.Language;
using ChatMarkup = Skein.Workloads.FineTuning.ChatMarkup;
using LanguageData = Skein.Workloads.FineTuning.LanguageData;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>The chat client's prompts and parsing, with a script in the place of the network.</summary>
public sealed class ChatProtocolTests : IDisposable
{
    private const string Arguments = """{"city": "a, \"b\") }", "zip": "12", "days": [1, 2]}""";
    private const string Hermes = "\n<tool_call>\n{{ f | tojson }}\n</tool_call>";
    private const string HermesCall = $$"""<tool_call>{"name":"look", "arguments": {{Arguments}} }</tool_call>""";
    private const string Thought = "{% if m.reasoning_content %}<think>{{ m.reasoning_content }}</think>{% endif %}";
    private const string Schema = """
        {"type": "object", "required": ["a"], "properties": {
          "a": {"type": ["integer", "null"]}, "b": {"enum": ["grün", 1]}, "c": {"type": "array", "maxItems": 2, "items": {"$ref": "#"}},
          "d": {"type": "string", "format": "date-time"}, "e": {"type": "object", "additionalProperties": {"type": "number"}},
          "f": {"anyOf": [{"type": "string", "maxLength": 3}, {"$ref": "#/properties/f"}]}}}
        """;

    private readonly CharacterModel folder = new();
    private string prompt = "";

    private static ChatOptions WithTool =>
        new() { Tools = [AIFunctionFactory.Create(static (string city, string zip, int[] days) => city + zip + days.Length, "look")] };

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(Thought, "", "<think>\nx <\n y\n</think>\n\n  a", "x <\n y", "  a")]
    [InlineData(Thought, "", "<think>\n\n</think>\n\na\nb", "", "a")]
    [InlineData(Thought, "", "<think>x</thi", "x</thi", "")]
    [InlineData(Thought, "", " <thin a <think>", "", " <thin a <think>")]
    [InlineData("", "{{ '<think>\n' }}", "x</think> a", "x", "a")]
    [InlineData("<s>{{ m.reasoning_content }}<unk>", "", "<s>x<unk>a<u>", "x", "a")]
    [InlineData("", "", "<think>x</think>a", "", "<think>x</think>a")]
    public async Task Reasoning_is_kept_apart_and_ignores_stop_sequences(
        string thought, string opening, string script, string reasoning, string answer)
    {
        ChatResponse response = await RespondAsync(Template(thought: thought) + opening, script, new() { StopSequences = ["\n"] });
        Assert.Equal((reasoning, answer), (string.Concat(Contents<TextReasoningContent>(response)), response.Text));
    }

    [Theory]
    [InlineData(Hermes, $"{HermesCall}\n{HermesCall}", 2)]
    [InlineData("{{ f.name }}{{ f.arguments | tojson }}", $"look{Arguments}look{Arguments}", 2)]
    [InlineData("{{ {'name': f.name, 'parameters': f.arguments} | tojson }}", $$"""{"name": "look", "parameters": {{Arguments}}}""", 1)]
    [InlineData("<s>{{ f.name }}:{{ loop.index }}<unk>{{ '```' + f.arguments }}```", $"<s>look:7<unk>```{Arguments}```", 1)]
    [InlineData(
        "{{ '<s>[' if loop.first }}{{ (f | tojson)[:-1] }}, \"id\": \"{{ c.id }}\"}{{ ']' if loop.last else ', ' }}",
        $$"""<s>[{"name": "look", "arguments": {{Arguments}}, "id": "a"}, {"name": "look", "arguments": {{Arguments}}, "id": "b"}]""", 2)]
    [InlineData(
        "<f={{ f.name }}>{% for k, v in f.arguments.items() %}<p={{ k }}>\n{{ v }}\n</p>{% endfor %}</f>",
        "<f=look><p=city>\na, \"b\") }\n</p><p=zip>\n12\n</p><p=days>\n[1, 2]\n</p></f>", 1)]
    [InlineData(
        "[{{ f.name }}({% for k, v in f.arguments.items() %}{{ k }}={{ v | tojson }}{{ ', ' if not loop.last }}{% endfor %})]",
        """[look(city="a, \"b\") }", zip="12", days=[1, 2])]""", 1)]
    [InlineData(null, HermesCall, 1)]
    public async Task Tool_calls_are_read_in_the_syntax_of_the_template(string? call, string script, int count)
    {
        string template = call is null ? "{{ 'Use <tool_call>.' if tools }}" + CharacterModel.ChatMl : Template(call);

        ChatResponse response = await RespondAsync(template, $"Wait.\n{script}", WithTool);

        Assert.Equal(("Wait.", ChatFinishReason.ToolCalls), (response.Text, response.FinishReason));
        FunctionCallContent[] calls = Contents<FunctionCallContent>(response);
        Assert.Equal(Enumerable.Repeat("look", count), calls.DistinctBy(static one => one.CallId).Select(static one => one.Name));
        Assert.All(calls, static one => Assert.Equal(JsonNode.Parse(Arguments)!.ToJsonString(), JsonSerializer.Serialize(one.Arguments)));
    }

    [Theory]
    [InlineData(Hermes, """a <tool_call>{"name": "look", "arguments": {"city": """)]
    [InlineData(Hermes, """<tool_call>{"name": "look", "arguments": {"city"}}</tool_call>""")]
    [InlineData(Hermes, """<tool_call>{"name": "look", "arguments": {"zip": 94103-1234}}</tool_call>""")]
    [InlineData("{{ f | tojson }}", """{"name": "Tom", "arguments": {}} """)]
    public async Task Text_that_only_resembles_a_call_stays_text(string call, string script)
    {
        ChatResponse response = await RespondAsync(Template(call), script, WithTool);
        Assert.Equal((script, ChatFinishReason.Stop), (response.Text, response.FinishReason));
    }

    [Fact]
    public async Task The_tool_mode_forces_limits_or_forbids_calls()
    {
        string template = Template("<{{ f.name }}{{ f.arguments }}>");
        ChatOptions options = WithTool;
        options.AllowMultipleToolCalls = false;
        options.ToolMode = ChatToolMode.RequireSpecific("look");
        Assert.Equal("look", Contents<FunctionCallContent>(await RespondAsync(template, "<nope{}><look{}>", options)).Single().Name);
        options.ToolMode = ChatToolMode.None;
        Assert.Equal("<look{}>", (await RespondAsync(template, "<look{}>", options)).Text);
    }

    // Each ~ is a token that the grammar must replace.
    [Theory]
    [InlineData("<set{~~~~:t~~~}~", """set{"on":true}""")]
    [InlineData("""<ping{"><set{"on":true}>""", """ping{}set{"on":true}""")]
    public async Task Required_calls_follow_the_schemas_of_their_functions(string script, string expected)
    {
        var options = new ChatOptions
        {
            Tools = [AIFunctionFactory.Create(static (bool on) => on, "set"), AIFunctionFactory.Create(static () => 1, "ping")],
            ToolMode = ChatToolMode.RequireAny,
        };

        ChatResponse response = await RespondAsync(Template("<{{ f.name }}{{ f.arguments | tojson }}>"), script, options);

        FunctionCallContent[] calls = Contents<FunctionCallContent>(response);
        Assert.Equal(expected, string.Concat(calls.Select(static call => call.Name + JsonSerializer.Serialize(call.Arguments))));
    }

    [Fact]
    public async Task The_template_of_a_new_model_does_not_make_it_a_reasoning_model()
    {
        string template = ChatMarkup.Write(folder.Create().Tokenizer);
        var options = new ChatOptions { Reasoning = new() { Effort = ReasoningEffort.None } };
        Assert.Equal("a", (await RespondAsync(template, "a", options)).Text);
    }

    [Fact]
    public void The_template_of_a_new_model_trains_arguments_as_the_client_spells_them()
    {
        string template = ChatMarkup.Write(folder.Create().Tokenizer);
        string chats = folder.Write("chats.json", """
            [{"messages": [{"role": "user", "content": "q"},
                           {"role": "assistant", "tool_calls": [{"name": "f", "arguments": "{\"a\":\"\\u0062\"}"}]}]}]
            """);

        var data = new LanguageData(chats) { TestData = chats };
        Assert.Contains("""{"a": "b"}""", CharacterModel.Read(folder.Create(template), data).Texts.Single());
    }

    [Fact]
    public async Task The_parts_of_a_streamed_answer_are_one_message_of_the_history()
    {
        var call = new FunctionCallContent("1", "look", new Dictionary<string, object?> { ["zip"] = 3 });
        AIContent[] parts = [new TextReasoningContent("x"), new TextReasoningContent("y"), call, new UsageContent(), new TextContent("a")];
        ChatMessage[] history =
        [
            .. parts.Select(static part => new ChatMessage(ChatRole.Assistant, [part])),
            new(ChatRole.Tool, [new FunctionResultContent("1", new { Sky = "blue" })]),
        ];

        await RespondAsync("{{ tools[0].function.name }}" + Template("{{ f.name }}{{ f.arguments }}", Thought), "", WithTool, history);

        Assert.Equal(
            """look<u>user:q<end><u>assistant:<think>xy</think>alook{'zip': 3}<end><u>tool:{"sky": "blue"}<end><u>assistant:""", prompt);
    }

    [Fact]
    public async Task Options_become_arguments_of_the_template()
    {
        var options = new ChatOptions
        {
            Reasoning = new() { Effort = ReasoningEffort.None, Output = ReasoningOutput.None },
            AdditionalProperties = new() { ["a"] = 1, ["chat_template_kwargs"] = new { b = "x" } },
        };

        ChatResponse response =
            await RespondAsync("{{ [enable_thinking, a, b] }}" + Template(thought: Thought), "<think>x</think>", options);

        Assert.StartsWith("[False, 1, 'x']", prompt);
        Assert.Equal("", Assert.IsType<TextContent>(Contents<AIContent>(response).Single()).Text);
    }

    [Theory]
    [InlineData("x}", "{}", 0)]
    [InlineData("<think>y</think>\nx}", "{}", 0)]
    [InlineData($"<look{Arguments}>", "", 1)]
    public async Task A_request_for_json_allows_a_call_but_never_forces_one(string script, string text, int calls)
    {
        ChatOptions options = WithTool;
        options.ResponseFormat = ChatResponseFormat.Json;
        ChatResponse response = await RespondAsync(Template("<{{ f.name }}{{ f.arguments | tojson }}>", Thought), script, options);
        Assert.Equal((text, calls), (response.Text, Contents<FunctionCallContent>(response).Length));
    }

    [Fact]
    public async Task Json_may_follow_reasoning_and_ends_the_answer()
    {
        var options = new ChatOptions { ResponseFormat = ChatResponseFormat.Json };
        Assert.Equal("{}", (await RespondAsync(Template(thought: Thought), "<think>x</think>\n\n{} Done.", options)).Text);
        Assert.Equal("{}", (await RespondAsync(Template(thought: Thought), "x}", options)).Text);
    }

    [Theory]
    [InlineData("""{"b": "grün","a":null }""", true)]
    [InlineData("""{"a": -1, "c": [{"a": 0, "c": []}], "d": "2024-12-31T23:59:00Z", "e": {"x": 1.5e-3}, "f": "東\n\ud83d\ude00"}""", true)]
    [InlineData("""{"b": 1}""", false)]
    [InlineData("""{"a": 1.5}""", false)]
    [InlineData("""{"a": 01}""", false)]
    [InlineData("""{"a": 1,}""", false)]
    [InlineData("""{"a": 1, "a": 1}""", false)]
    [InlineData("""{"a": 1, "z": 1}""", false)]
    [InlineData("""{"a": 1, "c": [{"a": 1}, {"a": 1}, {"a": 1}]}""", false)]
    [InlineData("""{"a": 1, "d": "2024-13-01"}""", false)]
    [InlineData("""{"a": 1, "f": "four"}""", false)]
    public void The_grammar_has_the_values_of_its_schema(string json, bool isValid) =>
        Assert.Equal(isValid, new JsonGrammar(JsonNode.Parse(Schema)).Build().Read(Encoding.UTF8.GetBytes(json))?.MayEnd == true);

    [Theory]
    [InlineData(typeof(DateOnly), "\"2024-02-29\"")]
    [InlineData(typeof(DateOnly), "\"1900-02-29\"")]
    [InlineData(typeof(DateTime), "\"2024-04-31\"")]
    [InlineData(typeof(DateTime), "\"0000-01-01\"")]
    [InlineData(typeof(TimeSpan), "\"-2.01:30:00.5\"")]
    [InlineData(typeof(TimeSpan), "\"90 minutes\"")]
    [InlineData(typeof(Pet), """{"$type": "cat", "lives": 9}""")]
    [InlineData(typeof(Pet), """{"lives": 9, "$type": "cat"}""")]
    [InlineData(typeof(Pet), """{"lives": 9}""")]
    public void The_grammar_of_a_type_agrees_with_the_deserializer(Type type, string json)
    {
        Grammar grammar = new JsonGrammar(JsonObject.Create(AIJsonUtilities.CreateJsonSchema(type))).Build();
        Exception? refusal = Record.Exception(() => JsonSerializer.Deserialize(json, type, AIJsonUtilities.DefaultOptions));
        Assert.Equal(refusal is null, grammar.Read(Encoding.UTF8.GetBytes(json))?.MayEnd == true);
    }

    private static T[] Contents<T>(ChatResponse response) => [.. response.Messages.Single().Contents.OfType<T>()];

    private static string Template(string call = "", string thought = "") => CharacterModel.ChatMl.Replace(
        "{{ m.content }}", thought + "{{ m.content }}{% for c in m.tool_calls or [] %}{% set f = c.function %}" + call + "{% endfor %}");

    private async Task<ChatResponse> RespondAsync(string template, string script, ChatOptions options, params ChatMessage[] history)
    {
        var model = LanguageModelFolder.Open(folder.Create(template).Folder);
        ChatRequest request = new ChatProtocol(model).CreateRequest(
            [new(ChatRole.User, "q"), .. history], options, model.Defaults with { Tokens = 400 }, TestContext.Current.CancellationToken);
        prompt = model.Tokenizer.Decode(request.Text.Tokens);
        foreach (int token in model.Pretrained!.Tokenizer.Encode($"{script}</s>", addSpecialTokens: false).TakeWhile(_ => !request.IsOver))
        {
            float[] logits = new float[model.Tokenizer.Vocabulary];
            logits[token] = 1;
            request.Text.Append(logits);
            request.Publish();
        }

        Assert.True(request.IsOver);
        List<AIContent> contents = await request.ReadAsync().ToListAsync(TestContext.Current.CancellationToken);
        return new(new ChatMessage(ChatRole.Assistant, contents)) { FinishReason = request.FinishReason };
    }

    [JsonDerivedType(typeof(Cat), "cat")]
    private abstract record Pet;

    private sealed record Cat(int Lives) : Pet;
}
