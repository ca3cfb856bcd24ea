using System.Text.Json;
using Microsoft.Extensions.DependencyInjection;
using Skein.Cli.Tests.Compatibility;
using Skein.Data;
using Skein.Edge;
using Skein.Edge.Inputs;
using Skein.Preprocessing.Inputs;
using Skein.TestKit;

namespace Skein.Cli.Tests.Serving;

/// <summary>Skein.Edge takes text for an exported BERT model. make_token_ids.py writes the tokenizers and transformers' ids.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class ServedTextTests : IDisposable
{
    private static readonly JsonElement Python =
        JsonElement.Parse(File.ReadAllText(Repository.PathOf("tests/Skein.Cli.Tests/Serving/token-ids.json")));

    private static readonly string[] Texts = Python.GetProperty("texts").Deserialize<string[]>()!;

    private readonly Exports exports = new();

    public void Dispose() => exports.Dispose();

    [Theory]
    [InlineData("bert")]
    [InlineData("distilbert", Traits = ["Duration", "Long"])]
    [InlineData("xlm-roberta", Traits = ["Duration", "Long"])]
    public async Task Texts_get_the_token_ids_of_transformers_and_the_answers_of_predict(string family)
    {
        string file = await ExportAsync("run", "--model", WriteModel(family), "--context", $"{Python.GetProperty("context")}");
        File.Delete(exports.PathOf("run.tokenizer.json"));
        JsonElement[] expected = await exports.PredictAsync("run", WriteTexts());

        using var untyped = EdgePredictor.Open(file, threads: 1);
        using var typed = EdgePredictor.Open<Ticket>(file, threads: 1);

        BertInput bert = untyped.Model.LoadTokenizer()!;
        Assert.Equal(Python.GetProperty(family).GetProperty("ids").Deserialize<int[][]>(), Texts.Select(one => bert.Tokenize(one).Tokens));
        Assert.Equal(["input_ids", "token_type_ids", "attention_mask"], untyped.Inputs.Select(static input => input.Name));
        Assert.All(Texts, (text, at) => Exports.AssertSame(expected[at], untyped.Predict(RowOf(text))));
        Assert.All(Texts, (text, at) => Exports.AssertSame(expected[at], typed.Predict(new(text))));
        // More rows than run at once.
        IReadOnlyList<Prediction> many = untyped.PredictMany([.. Texts.Select(RowOf), .. Texts.Select(RowOf)]);
        Assert.Equal(2 * Texts.Length, many.Count);
        Assert.All(many, (result, at) => Exports.AssertSame(expected[at % Texts.Length], result));
        Assert.Equal([[], [new("note", UnusualKind.OutOfRange)]], [many[^3].Unusual, many[^2].Unusual]);
        Exports.AssertSame(expected[Array.IndexOf(Texts, "")], typed.Predict(new(null)));
        Assert.Equal(typed.Predict(new("tea \uFFFD")).Probabilities, typed.Predict(new("tea \uD83D")).Probabilities);
        var lacking = Assert.Throws<InvalidDataException>(() => untyped.Predict(new Dictionary<string, object?> { ["body"] = "tea" }));
        MessageAssert.Names("'note'…body", lacking.Message);
        Dictionary<string, object?> halfEmoji = new() { ["note"] = JsonElement.Parse("\"tea \\uD83D\"") };
        MessageAssert.Names("'note'…Unicode", Assert.Throws<InvalidDataException>(() => untyped.Predict(halfEmoji)).Message);
    }

    [Fact]
    public async Task Concurrent_requests_get_the_answers_of_one_version_while_models_replace_each_other()
    {
        string bert = await ExportAsync("bert", "--model", WriteModel("bert")), linear = await ExportAsync("linear", "--model", "linear");
        JsonElement[][] expected = [await exports.PredictAsync("bert", WriteTexts()), await exports.PredictAsync("linear", WriteTexts())];
        using ServiceProvider services = exports.Serve(bert);
        var model = services.GetRequiredService<ServedModel<Ticket>>();
        using var replaced = new CancellationTokenSource();

        Task[] clients = [.. Enumerable.Range(0, 3).Select(_ => Task.Factory.StartNew(Ask, TaskCreationOptions.LongRunning))];
        try
        {
            foreach ((string file, int version) in new[] { (linear, 1), (bert, 0), (linear, 1), (bert, 0) })
            {
                File.Copy(file, exports.Served, overwrite: true);
                Assert.True(model.Reload());
                Exports.AssertSame(expected[version][0], model.Predict(new(Texts[0])));
            }
        }
        finally
        {
            await replaced.CancelAsync();
            await Task.WhenAll(clients);
        }

        // A program that passes token ids cannot follow.
        var untyped = services.GetRequiredService<ServedModel>();
        untyped.Run(RawInputs.OfTokens(BertInput.Pad([[2, 3]])));
        File.Copy(linear, exports.Served, overwrite: true);
        Assert.False(untyped.Reload());

        void Ask()
        {
            do
            {
                IReadOnlyList<Prediction> results = model.PredictMany(Texts.Select(static text => new Ticket(text)));
                float first = results[0].Probabilities["card"];
                JsonElement[] version = expected.MinBy(rows => Math.Abs(rows[0].GetProperty("probability_card").GetDouble() - first))!;
                Assert.All(results, (result, at) => Exports.AssertSame(version[at], result));
            }
            while (!replaced.IsCancellationRequested);
        }
    }

    [Fact]
    public async Task A_released_export_takes_token_ids_until_it_is_exported_again()
    {
        using var files = new ReleaseScenario("a0b70537/fine-tuning");
        string released = files.PathOf("classifier.onnx"), again = exports.PathOf("again.onnx");
        await InProcess.SucceedsAsync("export", files.PathOf("classifier"), "--output", again);
        using var current = EdgePredictor.Open(again, threads: 1);
        string[] notes = [.. File.ReadLines(files.PathOf("notes.csv")).Skip(1).Select(static line => line.Split(',')[1])];
        Dictionary<string, OnnxTensor> ids = RawInputs.OfTokens(current.Model.LoadTokenizer()!.Encode(notes));
        using ServiceProvider services = exports.Serve(released);
        var model = services.GetRequiredService<ServedModel>();

        AssertReleased(model.Run(ids)["probabilities"].As<float>());
        AssertAsksForExport(() => model.Predict(RowOf("tea")));
        AssertAsksForExport(() => services.GetRequiredService<ServedModel<Ticket>>());

        File.Copy(again, exports.Served, overwrite: true);
        Assert.True(model.Reload());
        AssertReleased(model.Run(ids)["probabilities"].As<float>());
        AssertReleased(model.PredictMany(notes.Select(RowOf)).SelectMany(static result => result.Probabilities.Values));

        // A program that has started with text cannot go back.
        var typed = services.GetRequiredService<ServedModel<Ticket>>();
        File.Copy(released, exports.Served, overwrite: true);
        Assert.False(typed.Reload());
        File.AppendAllText(files.PathOf("classifier.tokenizer.json"), " ");
        await InProcess.RefusesAsync("…classifier.tokenizer.json is damaged…", "evaluate", released, files.PathOf("notes.csv"));

        static void AssertAsksForExport(Func<object> call) =>
            MessageAssert.Names("served.onnx…tokenizer…skein export", Assert.Throws<InvalidDataException>(call).Message);

        void AssertReleased(IEnumerable<float> probabilities)
        {
            IEnumerable<string> lines = probabilities.Chunk(3)
                .Select(row => $"{current.Labels[Array.IndexOf(row, row.Max())]},{string.Join(',', row)}")
                .Prepend("prediction,probability_Ford,probability_Lada,probability_Škoda");
            ReleasedFileTests.AssertSamePredictions(files.PathOf("expected/classifier.onnx.csv"), lines);
        }
    }

    [Fact]
    public async Task A_regression_gives_the_number_of_predict_and_a_changed_tokenizer_is_refused()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 40).Select(static row => $"the card {row} is late,{row}.5");
        string data = TaskSamples.Lines(exports.Folder, "hours.csv", rows.Prepend("note,hours"));
        string file = await exports.ExportAsync(
            "run", data, "--target", "hours", "--column", "note:text", "--model", WriteModel("bert"), "--epochs", "1");
        JsonElement[] expected = await exports.PredictAsync("run", WriteTexts());

        using (var model = EdgePredictor.Open<Ticket>(file, threads: 1))
        {
            double[] hours = [.. expected.Select(static row => row.GetProperty("prediction").GetDouble())];
            Assert.All(Texts, (text, at) => Assert.Equal(hours[at], model.Predict<float>(new(text)), 1e-4));
        }

        byte[] content = await File.ReadAllBytesAsync(file);
        "WordLevel"u8.CopyTo(content.AsSpan(content.AsSpan().IndexOf("WordPiece\""u8)));
        await File.WriteAllBytesAsync(file, content);
        MessageAssert.Names("skein.tokenizer…run.onnx", Assert.Throws<InvalidDataException>(() => EdgePredictor.Open(file)).Message);
    }

    private static Dictionary<string, object?> RowOf(string text) => new() { ["note"] = text };

    private Task<string> ExportAsync(string run, params string[] options)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 20).SelectMany(static row => new[] { $"the card {row},card", $"tea is {row},tea" });
        string data = TaskSamples.Lines(exports.Folder, "notes.csv", rows.Prepend("note,topic"));
        return exports.ExportAsync(run, [data, "--target", "topic", "--column", "note:text", "--epochs", "1", .. options]);
    }

    private string WriteTexts() =>
        TaskSamples.Lines(exports.Folder, "texts.jsonl", Texts.Select(static text => JsonSerializer.Serialize(new { note = text })));

    private string WriteModel(string family)
    {
        string fixture = Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{family}");
        string folder = Directory.CreateDirectory(exports.PathOf($"base-{family}")).FullName;
        foreach (string name in (string[])["config.json", "model.safetensors"])
        {
            File.Copy(Path.Combine(fixture, name), Path.Combine(folder, name));
        }

        File.WriteAllText(Path.Combine(folder, "tokenizer.json"), Python.GetProperty(family).GetProperty("tokenizer").GetRawText());
        return folder;
    }
}
