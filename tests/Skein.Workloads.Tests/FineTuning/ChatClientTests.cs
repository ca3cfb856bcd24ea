using Microsoft.Extensions.AI;
using Skein.TestKit;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Tests.FineTuning;

public sealed class ChatClientTests : IDisposable
{
    private readonly CharacterModel folder = new();

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    // For the model of LoadEndless, such an answer would take hours.
    private static ChatOptions Endless => new() { MaxOutputTokens = GenerationOptions.MostTokens, Temperature = 9, Seed = 1 };

    public void Dispose() => folder.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Concurrent_answers_are_the_generators_for_the_rendered_conversations()
    {
        PretrainedModel model = folder.Create();
        using var client = SkeinChatClient.Load(model.Folder);
        using var module = model.CreateLanguageModel();

        ChatResponse[] responses = await Task.WhenAll(Enumerable.Range(0, 40).Select(number => client.GetResponseAsync(
            [new(ChatRole.User, $"{number}"), new(ChatRole.Assistant, "a"), new(ChatRole.User, "q")],
            new() { Instructions = "s", MaxOutputTokens = 10 + number, Temperature = 2, TopK = 80, TopP = 0.875f, Seed = number }, Token)));

        foreach ((int number, ChatResponse response) in responses.Index())
        {
            string text = $"<u>system:s<end><u>user:{number}<end><u>assistant:a<end><u>user:q<end><u>assistant:";
            IReadOnlyList<int> prompt = model.Tokenizer.Encode(text, addSpecialTokens: false);
            var generator = new TextGenerator(module, model.Tokenizer, model.Context);
            GenerationOptions options =
                model.ReadGenerationOptions() with { Tokens = 10 + number, Temperature = 2, TopK = 80, TopP = 0.875, Seed = number };
            Assert.Equal(generator.Generate(prompt, options, 1)[0], response.Text);
            Assert.Equal((prompt.Count, generator.GeneratedTokens), (response.Usage!.InputTokenCount, response.Usage.OutputTokenCount));
            Assert.Equal(prompt.Count + generator.GeneratedTokens, response.Usage.TotalTokenCount);
            if (generator.GeneratedTokens < options.Tokens) Assert.Equal(ChatFinishReason.Stop, response.FinishReason);
        }

        Assert.Equal(["length", "stop"], responses.Select(static response => response.FinishReason!.Value.Value).Distinct().Order());
    }

    [Fact]
    public async Task A_stream_ends_before_its_stop_sequence()
    {
        using SkeinChatClient client = LoadEndless();
        var options = new ChatOptions { MaxOutputTokens = 30, Temperature = 9, Seed = 1 };
        string whole = (await client.GetResponseAsync("q", options, Token)).Text;
        options.StopSequences = [whole[12..16]];

        List<ChatResponseUpdate> updates = await client.GetStreamingResponseAsync("q", options, Token).ToListAsync(Token);

        Assert.Equal(whole[..12], string.Concat(updates.Select(static update => update.Text)));
        Assert.InRange(updates.Count, 7, 13);
        Assert.Equal(ChatFinishReason.Stop, updates[^1].FinishReason);
        Assert.InRange(updates.ToChatResponse().Usage!.OutputTokenCount!.Value, 12, 20);
    }

    [Fact]
    public async Task Requests_without_a_seed_sample_differently()
    {
        using SkeinChatClient client = LoadEndless();
        var options = new ChatOptions { MaxOutputTokens = 20, Temperature = 99 };
        ChatResponse first = await client.GetResponseAsync("q", options, Token);
        Assert.NotEqual(first.Text, (await client.GetResponseAsync("q", options, Token)).Text);
    }

    [Theory(Timeout = 60_000)]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Cancelled_and_abandoned_requests_free_their_places(bool cancels)
    {
        using SkeinChatClient client = LoadEndless();
        using var cancellation = new CancellationTokenSource();
        List<IAsyncEnumerator<ChatResponseUpdate>> streams = [];
        while (streams.Count < GenerationBatch.Capacity)
        {
            streams.Add(client.GetStreamingResponseAsync("q", Endless, cancellation.Token).GetAsyncEnumerator(Token));
            Assert.True(await streams[^1].MoveNextAsync());
        }

        Task<ChatResponse> waiting = client.GetResponseAsync("q", new() { MaxOutputTokens = 3 }, TestContext.Current.CancellationToken);
        if (cancels) await cancellation.CancelAsync();
        else await streams[0].DisposeAsync();

        Assert.Equal(3, (await waiting).Usage!.OutputTokenCount);
        if (cancels) await Assert.ThrowsAnyAsync<OperationCanceledException>(() => streams[0].MoveNextAsync().AsTask());
    }

    [Fact(Timeout = 120_000)]
    [Trait("Tier", "Full")]
    public async Task A_short_prompt_overtakes_a_full_batch_of_long_ones()
    {
        using SkeinChatClient client = LoadEndless();
        using var cancellation = new CancellationTokenSource();
        var brief = new ChatOptions { MaxOutputTokens = 1 };
        // These take hundreds of steps until four are read, and their answers never free a place.
        string text = new('q', 30_000);
        for (int sent = 0; sent < GenerationBatch.Capacity; sent++) _ = client.GetResponseAsync(text, Endless, cancellation.Token);
        Task<ChatResponse> postponed = client.GetResponseAsync(text[..GenerationBatch.ChunkTokens], brief, Token);

        await client.GetResponseAsync("q", brief, TestContext.Current.CancellationToken);

        Assert.False(postponed.IsCompleted);
        await cancellation.CancelAsync();
        Assert.Equal(1, (await postponed).Usage!.OutputTokenCount);
    }

    [Fact]
    public async Task Disposing_fails_the_running_the_waiting_and_later_requests()
    {
        SkeinChatClient client = LoadEndless();
        Task[] requests = [.. Enumerable.Range(0, GenerationBatch.Capacity + 2).Select(_ => client.GetResponseAsync("q", Endless, Token))];

        client.Dispose();
        client.Dispose();

        foreach (Task request in requests.Append(client.GetResponseAsync("q", null, Token)))
        {
            await Assert.ThrowsAsync<ObjectDisposedException>(() => request);
        }
    }

    [Fact]
    public async Task Every_option_is_used_or_refused_by_name()
    {
        using var client = SkeinChatClient.Load(folder.Create().Folder);
        string[] used =
        [
            "Instructions", "MaxOutputTokens", "Temperature", "TopK", "TopP", "Seed", "StopSequences", "ResponseFormat",
            "AllowMultipleToolCalls",
        ];
#pragma warning disable MEAI001 // The experimental options count too.
        Dictionary<string, ChatOptions> refused = new()
        {
            ["ConversationId"] = new() { ConversationId = "c" },
            ["FrequencyPenalty"] = new() { FrequencyPenalty = 1 },
            ["PresencePenalty"] = new() { PresencePenalty = 1 },
            ["Reasoning"] = new() { Reasoning = new() { Effort = ReasoningEffort.High } },
            ["ModelId"] = new() { ModelId = "other" },
            ["ToolMode"] = new() { ToolMode = ChatToolMode.RequireAny },
            ["Tools"] = new() { Tools = [new HostedWebSearchTool()] },
            ["AllowBackgroundResponses"] = new() { AllowBackgroundResponses = true },
            ["ContinuationToken"] = new() { ContinuationToken = ResponseContinuationToken.FromBytes(new byte[1]) },
            ["RawRepresentationFactory"] = new() { RawRepresentationFactory = static _ => null },
            ["AdditionalProperties"] = new() { AdditionalProperties = new() { ["min_p"] = 1 } },
        };
#pragma warning restore MEAI001

        Assert.Equal(typeof(ChatOptions).GetProperties().Select(static option => option.Name).Order(), used.Concat(refused.Keys).Order());
        foreach ((string name, ChatOptions options) in refused)
        {
            var error = await Assert.ThrowsAsync<NotSupportedException>(() => client.GetResponseAsync("q", options, Token));
            MessageAssert.Names($"ChatOptions.{name}", error.Message);
        }

        string? id = client.GetService<ChatClientMetadata>()!.DefaultModelId;
        Assert.Equal("base", (await client.GetResponseAsync("q", new() { ModelId = id, MaxOutputTokens = 1 }, Token)).ModelId);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_model_without_a_template_continues_one_message_and_refuses_other_input()
    {
        PretrainedModel model = folder.Create(template: null);
        using var client = SkeinChatClient.Load(model.Folder);
        using var module = model.CreateLanguageModel();
        string expected = new TextGenerator(module, model.Tokenizer, model.Context).Generate("q", model.ReadGenerationOptions());

        Assert.Equal(expected, (await client.GetResponseAsync("q", null, Token)).Text);
        MessageAssert.Names("no chat template", await RefuseAsync<ArgumentException>(new(ChatRole.System, "s"), new(ChatRole.User, "q")));
        MessageAssert.Names("no message", await RefuseAsync<ArgumentException>());
        MessageAssert.Names("empty", await RefuseAsync<ArgumentException>(new ChatMessage(ChatRole.User, "")));
        MessageAssert.Names("513…512", await RefuseAsync<ArgumentException>(new ChatMessage(ChatRole.User, new string('q', 512))));
        var image = new ChatMessage(ChatRole.User, [new DataContent(new byte[1], "image/png")]);
        MessageAssert.Names("DataContent", await RefuseAsync<NotSupportedException>(image));

        async Task<string> RefuseAsync<T>(params ChatMessage[] messages) where T : Exception =>
            (await Assert.ThrowsAsync<T>(() => client.GetResponseAsync(messages, null, Token))).Message;
    }

    [Fact]
    public async Task A_template_that_training_would_refuse_still_wraps_a_prompt()
    {
        using var client = SkeinChatClient.Load(folder.Create("<u>{{ messages[-1].content }}:").Folder);
        ChatResponse response = await client.GetResponseAsync("abc", new() { MaxOutputTokens = 1 }, Token);
        Assert.Equal(5, response.Usage!.InputTokenCount);
    }

    [Fact]
    public async Task A_message_that_was_cut_inside_a_character_is_answered()
    {
        using var client = SkeinChatClient.Load(folder.Create().Folder);
        ChatResponse response = await client.GetResponseAsync("a😀"[..2], new() { MaxOutputTokens = 1 }, Token);
        Assert.Equal(1, response.Usage!.OutputTokenCount);
    }

    [Fact]
    public async Task Extreme_and_neutral_options_are_accepted()
    {
        using var client = SkeinChatClient.Load(folder.Create().Folder);
        string prompt = new('q', 480);
        var options = new ChatOptions
        {
            MaxOutputTokens = int.MaxValue,
            Temperature = 9,
            TopP = 0,
            Seed = -1,
            Reasoning = new(),
            Tools = [new HostedWebSearchTool()],
            ToolMode = ChatToolMode.None,
        };

        ChatResponse greedy = await client.GetResponseAsync(prompt, null, Token);
        Assert.Equal(greedy.Text, (await client.GetResponseAsync(prompt, options, Token)).Text);
    }

    private SkeinChatClient LoadEndless()
    {
        string model = folder.Create().Folder;
        Pretrained.Fixtures.Edit(model, "config.json", """{"eos_token_id": null, "max_position_embeddings": 1000000}""");
        return SkeinChatClient.Load(model);
    }
}
