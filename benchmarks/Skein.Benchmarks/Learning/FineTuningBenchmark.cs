using System.CommandLine;
using System.Globalization;
using System.Text.Json;

namespace Skein.Benchmarks.Learning;

/// <summary>Compares LoRA on random Llamas with transformers and peft, and packed rows with padded ones.</summary>
internal sealed class FineTuningBenchmark(string skein, string python, string work, CancellationToken cancellationToken)
{
    private const string Peer = "benchmarks/peers/fine_tune_torch.py", Large = "1b", Small = "small", Packing = "packing";
    private const int Batch = 8, Words = 1000, SmallLayers = 4, SmallSteps = 50, Chats = 600;

    private readonly Random random = new(0);

    public static Command Command()
    {
        var python = new Option<string>("--python") { DefaultValueFactory = static _ => "python3", Description = "Needs peft" };
        var layers = new Option<int>("--layers") { DefaultValueFactory = static _ => 16, Description = "Layers of the 1B shape" };
        var only = new Option<string>("--only") { Description = "One part" }.AcceptOnlyFromAmong(Large, Small, Packing);
        var command = new Command("fine-tune", "LoRA's memory and speed against transformers with peft, and packing")
        {
            TrainRun.Skein, python, layers, only,
        };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            string work = Directory.CreateTempSubdirectory("skein-benchmark-").FullName;
            try
            {
                await new FineTuningBenchmark(parsed.GetValue(TrainRun.Skein)!, parsed.GetValue(python)!, work, cancellationToken)
                    .RunAsync(parsed.GetValue(only), parsed.GetValue(layers));
            }
            finally
            {
                Directory.Delete(work, recursive: true);
            }
        });
        return command;
    }

    private static double Number(string text) => double.Parse(text, CultureInfo.InvariantCulture);

    private async Task RunAsync(string? only, int layers)
    {
        Console.WriteLine("| Run | Tokens/s | Peak GB |\n| --- | --- | --- |");
        if (only is null or Large)
        {
            await PeerAsync("make", Path.Combine(work, Large), Large, $"{layers}");
            await CompareAsync(Large, rank: 16, length: 512, steps: 1, "bf16");
        }

        if (only is not Large) await PeerAsync("make", Path.Combine(work, Small), Small, $"{SmallLayers}");
        if (only is null or Small) await CompareAsync(Small, rank: 8, length: 128, SmallSteps, "fp32");
        if (only is not (null or Packing)) return;

        // Most are short and a few long, as in chat data.
        object[] chats = [.. Enumerable.Range(0, Chats).Select(_ => new { messages = new[] { Turn("user"), Turn("assistant") } })];
        await TrainAsync("short chats, padded", Small, chats, chats[0], hasEqualSteps: false, "--lora", "8", "--epochs", "1");
        await TrainAsync("short chats, packed", Small, chats, chats[0], hasEqualSteps: false, "--lora", "8", "--epochs", "1", "--packing");

        object Turn(string role) => new { role, content = Text((int)Math.Pow(2, 1 + (5 * random.NextDouble()))) };
    }

    private async Task CompareAsync(string model, int rank, int length, int steps, string precision)
    {
        object[] rows = [.. Enumerable.Range(0, Batch * steps).Select(_ => new { text = Text(length) })];
        string[] options = ["--lora", $"{rank}", "--epochs", "1", "--precision", precision];
        if (precision == "bf16") options = [.. options, "--activation-checkpointing"];
        await TrainAsync($"{model}, Skein", model, rows, new { text = Text(2) }, hasEqualSteps: true, options);
        string[] lines = await PeerAsync(
            "peak", python, Peer, "train", Path.Combine(work, model), $"{rank}", $"{Batch}", $"{length}", $"{steps}", precision);
        Print($"{model}, transformers with peft", Batch * length / Statistics.Median(lines[..^1].Select(Number)), lines[^1]);
    }

    // The peak of the whole process, since the summary's is from before the save.
    private async Task TrainAsync(string name, string model, object[] rows, object test, bool hasEqualSteps, params string[] options)
    {
        (string data, string heldOut) = (Path.Combine(work, "train.jsonl"), Path.Combine(work, "test.jsonl"));
        await File.WriteAllLinesAsync(data, rows.Select(static row => JsonSerializer.Serialize(row)), cancellationToken);
        await File.WriteAllTextAsync(heldOut, JsonSerializer.Serialize(test), cancellationToken);
        string[] lines = await PeerAsync(
        [
            "peak", skein, "train", data, "--test-data", heldOut, "--model", Path.Combine(work, model), "--batch-size", $"{Batch}",
            "--run-dir", Path.Combine(work, name), "--json", .. options,
        ]);
        double[] seconds =
        [
            .. File.ReadLines(Path.Combine(work, name, "metrics.jsonl")).Select(static line => JsonElement.Parse(line))
                .Where(static step => step.TryGetProperty("step_seconds", out _))
                .Select(static step => step.GetProperty("step_seconds").GetDouble()),
        ];
        // Chats make steps of different sizes, so only the mean counts. Equal steps have the median, which leaves out the warm-up.
        double rate = JsonElement.Parse(lines[^2]).GetProperty("tokens_per_second").GetDouble();
        Print(name, hasEqualSteps ? rate * seconds.Average() / Statistics.Median(seconds) : rate, lines[^1]);
    }

    private static void Print(string name, double tokensPerSecond, string peakBytes) =>
        Console.WriteLine($"| {name} | {tokensPerSecond:N1} | {Number(peakBytes) / 1e9:0.00} |");

    private string Text(int words) => string.Join(' ', Enumerable.Range(0, words).Select(_ => $"w{random.Next(Words)}"));

    private async Task<string[]> PeerAsync(params string[] arguments) =>
        (await ChildProcess.OutputAsync(python, [Peer, .. arguments], cancellationToken)).TrimEnd().Split('\n');
}
