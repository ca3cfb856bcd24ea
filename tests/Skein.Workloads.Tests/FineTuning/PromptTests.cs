using System.Text.Json;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Tests;
using Skein.TestKit;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Language;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Texts;
using Skein.Workloads.Trained.Language;

namespace Skein.Workloads.Tests.FineTuning;

/// <summary>A language model's predictor on tables of prompts.</summary>
public sealed class PromptTests : IDisposable
{
    private const string Question = """{"role": "user", "content": "q"}""", Reply = """{"role": "assistant", "content": "a"}""";

    private readonly CharacterModel folder = new();
    private readonly List<Notice> notices = [];

    private PredictionOptions Options => new() { Tokens = 6, NoticeRaised = notices.Add };

    public void Dispose() => folder.Dispose();

    [Theory]
    [InlineData(null, """{"prompt": "q", "completion": "a"}""", """{"prompt": "q"}""")]
    [InlineData(CharacterModel.ChatMl, """{"question": "q", "answer": "a"}""", """{"question": "q"}""")]
    [InlineData(CharacterModel.ChatMl, """{"question": "q", "output": "a"}""", """{"question": "q"}""")]
    [InlineData(null, """{"prompt": "q", "output": "a"}""", """{"prompt": "q", "output": ""}""")]
    [InlineData(null, """{"instruction": "q", "input": "i", "output": "a"}""", """{"instruction": "q", "input": "i"}""")]
    [InlineData(CharacterModel.ChatMl, """{"system": "s", "input": "q", "output": "a"}""", """{"system": "s", "input": "q"}""")]
    [InlineData(CharacterModel.ChatMl, $$"""{"prompt": [{{Question}}], "completion": [{{Reply}}]}""", """{"prompt": "q"}""")]
    [InlineData(CharacterModel.ChatMl, $$"""{"dialog": [{{Question}}, {{Reply}}]}""", $$"""{"dialog": [{{Question}}]}""")]
    [InlineData(
        CharacterModel.ChatMl, $$"""{"messages": [{{Question}}, {{Reply}}, {{Question}}, {{Reply}}]}""",
        $$"""{"messages": [{{Question}}, {{Reply}}, {{Question}}]}""")]
    [Trait("Tier", "Full")]
    public async Task A_prompt_has_the_tokens_of_training_with_or_without_its_answer(string? template, string whole, string alone)
    {
        PretrainedModel model = folder.Create(template);
        string file = folder.Write("whole.jsonl", whole);
        TokenizedExample example = TokenizedExample.Read(model, new(file)).Examples.Single();
        int[] expected = [.. example.Ids.Take(example.Tokens.ToList().LastIndexOf("a"))];
        using TrainingData data = await FineTuningWorkload.ForLanguageModel(model, new(file) { TestData = file }).LoadAsync();
        using var module = data.Fitted!.CreateModel(model.Folder, seed: 0);
        ModelFolder.Write(folder.PathOf("model"), ModelDescription.Of(data.Fitted, model.Folder), module);
        var trained = LanguageModelFolder.Open(folder.PathOf("model"));

        PromptRow scored = PromptTable.Open(trained, file, new(), isScored: true).Read().Single();
        Assert.Equal(expected, scored.Tokens);
        Assert.Equal("a", scored.Reference);
        Assert.All([file, folder.Write("alone.jsonl", alone)], prompts =>
            Assert.Equal(expected, PromptTable.Open(trained, prompts, new(), isScored: false).Read().Single().Tokens));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Greedy_answers_are_the_generators_in_the_order_of_the_file()
    {
        PretrainedModel model = folder.Create();
        // The model's own setting does not make a file's answers random.
        folder.Write("base/generation_config.json", """{"do_sample": true, "temperature": 9}""");
        string[] prompts = [.. Enumerable.Range(0, 150).Select(static row => $"{row * row}")];
        using var module = model.CreateLanguageModel();
        var generator = new TextGenerator(module, model.Tokenizer, model.Context);
        GenerationOptions greedy = model.ReadGenerationOptions() with { Temperature = 0, Tokens = 6 };

        JsonElement[] rows = Predict(WritePrompts(prompts), Options with { Workers = 2, CopyColumns = ["prompt"] });

        Assert.Equal(prompts, rows.Select(static row => row.GetProperty("prompt").GetString()));
        Assert.Equal(prompts.Select(prompt => generator.Generate(prompt, greedy)), rows.Select(AnswerOf));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Copies_of_a_prompt_get_different_samples_whatever_the_format_the_workers_and_the_ranks()
    {
        folder.Create();
        string[] prompts = [.. Enumerable.Range(0, 40).Select(static row => $"{row % 3}")];
        PredictionOptions sampling = Options with { Temperature = 99, Seed = 3 };
        string?[] expected = [.. Predict(WritePrompts(prompts), sampling).Select(AnswerOf)];
        string some = folder.Write("some.csv", ["prompt", .. prompts.Take(25)]);

        Assert.Equal(prompts.Length, expected.Distinct().Count());
        Assert.Equal(expected.Take(25), Predict(some, sampling with { Workers = 3 }).Select(AnswerOf));
        Assert.Empty(expected.Intersect(Predict(some, sampling with { Seed = 4 }).Select(AnswerOf)));

        IEnumerable<string> pairs =
            prompts.Zip(expected, static (prompt, answer) => JsonSerializer.Serialize(new { prompt, completion = $"{answer} " }));
        string scored = folder.Write("scored.jsonl", [.. pairs]);
        using Predictor predictor = TrainedModel.LoadPredictor(folder.PathOf("base"));
        TaskScore[] ofRanks = ThreadGroup.Run(3, group => predictor.Score(scored, sampling with { Group = group, NoticeRaised = null }));
        Assert.Equal(1, ofRanks[0].Metrics["exact_match"]);
    }

    [Fact]
    public void Empty_and_overlong_prompts_keep_their_rows_and_get_a_warning()
    {
        folder.Create();
        // With the beginning-of-sequence token, the third prompt fills the context of 512 tokens.
        string file = WritePrompts("", "q", new string('q', 511), new string('q', 512), "");

        string?[] answers = [.. Predict(file, Options).Select(AnswerOf)];

        Assert.Equal([false, true, true, false, false], answers.Select(static answer => answer is not null));
        Assert.InRange(answers[2]!.Length, 0, 2);
        Assert.Collection(
            notices.Where(static notice => notice.Level == NoticeLevel.Warning),
            empty => MessageAssert.Names("line 1 and 1 more…empty", empty.Text),
            overlong => MessageAssert.Names("line 4…512 tokens", overlong.Text));
        Assert.Contains(notices, static notice => notice.Text.EndsWith("the end of the model's context", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Ranks_score_the_answers_like_one_process()
    {
        folder.Create();
        string[] prompts = [.. Enumerable.Range(0, 20).Select(static row => $"{row * row}")];
        string?[] answers = [.. Predict(WritePrompts(prompts), Options).Select(AnswerOf)];
        // Five references equal the answers, and the last row is unwanted.
        string file = folder.Write("scored.jsonl",
        [
            .. prompts.Select((prompt, row) =>
                JsonSerializer.Serialize(new { prompt, completion = row < 5 ? $"{answers[row]} " : "other", train = row < 19 })),
        ]);
        using Predictor predictor = TrainedModel.LoadPredictor(folder.PathOf("base"));

        TaskScore alone = predictor.Score(file, Options);

        Assert.Equal((19, 5 / 19.0), (alone.Rows, alone.Metrics["exact_match"]));
        Assert.All(
            ThreadGroup.Run(3, group => predictor.Score(file, new() { Tokens = 6, Group = group })),
            divided => Assert.Equal(alone.Metrics, divided.Metrics));
    }

    [Theory]
    [InlineData("""{"prompt": "q"}""", "has no answers")]
    [InlineData("""{"text": "q"}""", "has no answers")]
    [InlineData("""{"prompt": "q", "completion": ""}""", "line 1…'completion'…Table.SkipBadRows")]
    [InlineData("""{"english": "q"}""", "'prompt'…'english'")]
    public void Data_without_prompts_and_answers_is_not_scored(string row, string message)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(folder.Create().Folder);
        MessageAssert.Names(message, Assert.Throws<InvalidDataException>(() => predictor.Score(folder.Write("a.jsonl", row))).Message);
    }

    [Fact]
    public void A_classifier_refuses_the_options_of_a_language_model()
    {
        string file = folder.Write("a.csv", "body,kind", "the fox,card");
        using Predictor classifier = PretrainedClassifier.Open(Pretrained.Fixtures.Open("bert"), Table.Open(file)).Predictor;
        MessageAssert.Names("TopK", Assert.Throws<ArgumentException>(() => classifier.Score(file, new() { TopK = 3 })).Message);
    }

    private static string? AnswerOf(JsonElement row) => row.GetProperty("prediction").GetString();

    private string WritePrompts(params string[] prompts) =>
        folder.Write("prompts.jsonl", [.. prompts.Select(static prompt => JsonSerializer.Serialize(new { prompt }))]);

    private JsonElement[] Predict(string data, PredictionOptions options)
    {
        using Predictor predictor = TrainedModel.LoadPredictor(folder.PathOf("base"));
        predictor.Predict(data, folder.PathOf("answers.jsonl"), options);
        return [.. File.ReadLines(folder.PathOf("answers.jsonl")).Select(static line => JsonElement.Parse(line))];
    }
}
