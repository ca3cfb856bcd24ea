using System.Text.Json;
using Microsoft.Extensions.AI;
using Skein.Data.Migrations;
using Skein.Data.Prediction;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>Every reader of a model gets the format of prompts that it was trained on.</summary>
public sealed class TrainedFormatTests : IDisposable
{
    private const string ChatMl = CharacterModel.ChatMl, Wrapped = "<u>user:q<end><u>assistant:", WithMode = "{{ mode }}" + ChatMl;
    private const string Question = """{"role": "user", "content": "q"}""", Reply = """{"role": "assistant", "content": "a"}""";
    private const string Chat = $$"""{"messages": [{{Question}}, {{Reply}}]}""", Pair = """{"question": "q", "answer": "a"}""";
    private const string Instruction = """{"instruction": "q", "output": "a"}""", Alpaca = "<s>### Instruction:\nq\n\n### Response:\n";
    private const string InMode = """{"chat_template_kwargs": {"mode": "x"}, "instruction": "q", "output": "a"}""";

    private readonly CharacterModel folder = new();

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(ChatMl, null, Chat, Wrapped)]
    [InlineData(ChatMl, null, """{"conversations": [{"from": "human", "value": "q"}, {"from": "gpt", "value": "a"}]}""", Wrapped)]
    [InlineData(ChatMl, null, $$"""{"prompt": [{{Question}}], "completion": [{{Reply}}]}""", Wrapped)]
    [InlineData(ChatMl, null, Instruction, Wrapped)]
    [InlineData(ChatMl, null, Pair, "<s>q")]
    [InlineData(ChatMl, "own" + ChatMl, Pair, "own" + Wrapped)]
    [InlineData(WithMode, null, InMode, "x" + Wrapped)]
    [InlineData(null, WithMode, InMode, "x" + Wrapped)]
    [InlineData(null, null, Instruction, Alpaca)]
    [InlineData(null, null, Pair, "<s>q")]
    [InlineData(null, null, """{"text": "qa"}""", "<s>q")]
    [InlineData(null, null, "qa", "<s>q")]
    [Trait("Tier", "Full")]
    public async Task The_run_its_export_and_the_client_continue_the_prompt_of_training(
        string? template, string? own, string row, string prompt)
    {
        PretrainedModel model = folder.Create(template);
        LanguageData data = WriteData(row) with { ChatTemplateFile = own is null ? null : folder.Write("own.jinja", own) };
        Assert.StartsWith(prompt + "a", string.Concat(TokenizedExample.Read(model, data).Examples.Single().Tokens));
        PretrainedModel run = await SaveAsync(model, data, new() { Rules = DataRuleSet.Latest });
        IReadOnlyList<int> tokens = model.Tokenizer.Encode(prompt, addSpecialTokens: false);
        using var module = model.CreateLanguageModel();
        var generator = new TextGenerator(module, model.Tokenizer, model.Context);
        string expected = generator.Generate(tokens, run.ReadGenerationOptions() with { Tokens = 8 }, 1)[0];

        foreach (PretrainedModel saved in (PretrainedModel[])[run, Export(run)])
        {
            Assert.Equal(expected, Predict(saved, """{"prompt": "q"}"""));
            using var client = SkeinChatClient.Load(saved.Folder);
            ChatResponse response =
                await client.GetResponseAsync("q", new() { MaxOutputTokens = 8 }, TestContext.Current.CancellationToken);
            Assert.Equal((expected, tokens.Count), (response.Text, response.Usage!.InputTokenCount));
            bool isText = row.Contains("qa", StringComparison.Ordinal);
            if (isText) continue;
            Assert.Equal(expected, Predict(saved, Chat));
            Assert.Equal(prompt, Render(saved));
        }
    }

    [Theory]
    [InlineData(ChatMl, Wrapped, Wrapped)]
    [InlineData(null, "### Instruction:\nq\n\n### Response:", Alpaca)]
    [InlineData(ChatMl, "q<end><u>assistant:", "<u>user:q<end><u>assistant:<end><u>assistant:")]
    [Trait("Tier", "Full")]
    public async Task A_formatted_prompt_is_not_formatted_again(string? template, string prompt, string expected)
    {
        PretrainedModel run = await SaveAsync(folder.Create(template), WriteData(Instruction), new() { Rules = DataRuleSet.Latest });
        using var client = SkeinChatClient.Load(run.Folder);

        ChatResponse response = await client.GetResponseAsync(prompt, new() { MaxOutputTokens = 1 }, TestContext.Current.CancellationToken);

        Assert.Equal(run.Tokenizer.Encode(expected, addSpecialTokens: false).Count, response.Usage!.InputTokenCount);
    }

    [Theory]
    [InlineData(ChatMl, Chat, Wrapped)]
    [InlineData(ChatMl, """{"text": "qa"}""", "<s>q")]
    [InlineData(null, Instruction, Alpaca)]
    [Trait("Tier", "Full")]
    public async Task A_model_of_plain_prompts_learns_conversations_like_its_base(string? template, string row, string prompt)
    {
        PretrainedModel plain = Export(await SaveAsync(folder.Create(template), WriteData(Pair)));
        Assert.Equal(
            "<s>s\n\nqa</s><s>r",
            ChatTemplate.Of(plain).Render([new("system", "s"), new("user", "q"), new("assistant", "a"), new("user", "r")]));
        Assert.Equal(prompt, Render(await SaveAsync(plain, WriteData(row))));
    }

    [Theory]
    [InlineData($$"""{"prompt": "{{Wrapped}}", "completion": "a<end>"}""")]
    [InlineData(InMode + "\n" + Instruction)]
    public async Task Formatted_prompts_and_varying_arguments_leave_the_template_alone(string rows) =>
        Assert.Equal(WithMode, Export(await SaveAsync(folder.Create(WithMode), WriteData(rows))).Tokenizer.ChatTemplate);

    [Fact]
    public async Task The_export_of_an_earlier_release_gets_the_template_that_its_run_lacks()
    {
        PretrainedModel model = folder.Create();
        using var module = model.CreateLanguageModel();
        ModelFolder.Write(folder.PathOf("model"), FineTunedModel.Describe(model, 8, ExampleReader.Completions), module);

        PretrainedModel export = Export(PretrainedModel.Open(folder.PathOf("model")));

        Assert.Equal("<s>q", Render(export));
        Assert.Equal(Wrapped, Render(await SaveAsync(export, WriteData(Chat))));
    }

    [Fact]
    public async Task A_separate_template_for_tools_is_saved_too()
    {
        PretrainedModel model = folder.Create(ChatMl + "\n");
        Directory.CreateDirectory(folder.PathOf("base/additional_chat_templates"));
        folder.Write("base/additional_chat_templates/tool_use.jinja", "{{ tools[0] }}" + ChatMl);

        PretrainedModel saved = Export(await SaveAsync(model, WriteData(Chat)));

        Assert.Equal(Wrapped, Render(saved));
        LanguageData withTools = WriteData("""{"tools": ["f"], "instruction": "q", "output": "a"}""");
        Assert.Equal([$"f{Wrapped}«a<end>»"], CharacterModel.Read(saved, withTools).Texts);
    }

    [Fact]
    public async Task The_template_for_llama_cpp_keeps_reasoning_off_as_in_training()
    {
        LanguageData data = WriteData("""{"chat_template_kwargs": {"enable_thinking": false}, "instruction": "q", "output": "a"}""");
        PretrainedModel run = await SaveAsync(folder.Create("{{ enable_thinking }}" + ChatMl), data);
        var request = new Conversation([]) { Variables = new Dictionary<string, object?> { ["enable_thinking"] = true } };

        Assert.Equal("True", ChatTemplate.Of(run).Render(request));
        Assert.Equal("False", ChatTemplate.Of(run, SavedFormat.PinReasoningSwitch(run.Tokenizer.ChatTemplate)!, "").Render(request));
    }

    [Fact]
    public void A_resumed_run_writes_the_date_of_its_start()
    {
        PretrainedModel model = folder.Create("{{ strftime_now('%Y-%m-%d') }}" + ChatMl);
        LanguageData data = WriteData(Chat);
        var values = new ResolvedValues();
        var options = new FineTuningOptions { Resolved = values.Open("model") };

        string today = ReadDate();
        values.Follow(values.Format().Replace(today, "2001-02-03"));

        Assert.Equal("2001-02-03", ReadDate());

        string ReadDate() => string.Concat(TokenizedExample.Read(model, data, options).Examples.Single().Tokens.Take(10));
    }

    [Fact]
    public void An_empty_answer_is_not_a_missing_one()
    {
        PretrainedModel model = folder.Create();
        folder.Write("base/generation_config.json", JsonSerializer.Serialize(new { eos_token_id = Enumerable.Range(0, model.Vocabulary) }));
        Assert.Equal("", Predict(model, Pair));
    }

    [Fact]
    public void Predicting_with_an_unsupported_model_names_its_type()
    {
        string model = folder.Create().Folder;
        Pretrained.Fixtures.Edit(model, "config.json", """{"model_type": "granite"}""");
        MessageAssert.Names("granite", Assert.Throws<InvalidDataException>(() => TrainedModel.LoadPredictor(model)).Message);
    }

    private static string Render(PretrainedModel model) => ChatTemplate.Of(model).Render([new("user", "q")], addGenerationPrompt: true);

    private LanguageData WriteData(string rows)
    {
        string file = folder.Write($"{Guid.NewGuid():N}.{(rows[0] == '{' ? "jsonl" : "txt")}", rows);
        return new(file) { TestData = file };
    }

    // The weights stay random, so that any other prompt gets another answer.
    private async Task<PretrainedModel> SaveAsync(PretrainedModel model, LanguageData rows, FineTuningOptions? options = null)
    {
        using TrainingData data = await FineTuningWorkload.ForLanguageModel(model, rows, options).LoadAsync();
        using var module = data.Fitted!.CreateModel(model.Folder, seed: 0);
        ModelFolder.Write(folder.PathOf("model"), ModelDescription.Of(data.Fitted, model.Folder), module);
        return PretrainedModel.Open(folder.PathOf("model"));
    }

    private PretrainedModel Export(PretrainedModel run)
    {
        PretrainedExporter.ExportModel(run, folder.PathOf("export"));
        return PretrainedModel.Open(folder.PathOf("export"));
    }

    private string? Predict(PretrainedModel model, string row)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(model.Folder);
        predictor.Predict(WriteData(row).Path, folder.PathOf("answers.jsonl"), new() { Tokens = 8 });
        return JsonElement.Parse(File.ReadAllText(folder.PathOf("answers.jsonl"))).GetProperty("prediction").GetString();
    }
}
