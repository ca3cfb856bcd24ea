using System.CommandLine;
using Skein.Workloads;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Cli.Data;

/// <summary><c>skein data inspect --model</c>: shows the first examples as the tokens that a language model is trained on.</summary>
internal static class ExampleInspection
{
    private const int Shown = 3;

    public static Option<string?> Model { get; } = NewOption.Text(
        "--model", "FOLDER", "Show the first examples as this language model's tokens, and mark those that are learned");

    /// <summary>The options of <c>skein train</c> that change the tokens.</summary>
    public static IReadOnlyList<Option> Flags { get; } = [JobFlags.Get("--chat-template"), JobFlags.Get("--context")];

    /// <summary>Reads the data that <see cref="Flags"/> and the table's options describe.</summary>
    public static (LanguageData Data, FineTuningOptions Options) Read(ParseResult parsed, string source)
    {
        JobSpec spec = JobFlags.Read(parsed);
        return (new(source) { ChatTemplateFile = spec.ChatTemplate, Table = TableFlags.Read(parsed) }, new() { Context = spec.Context });
    }

    /// <summary>Prints the examples if a model is named, and returns whether one is.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="source">The data.</param>
    /// <param name="others">The command's options that do not apply with a model.</param>
    public static bool Print(ParseResult parsed, string source, IEnumerable<Option> others)
    {
        string? folder = parsed.GetValue(Model);
        if ((folder is null ? Flags : others).FirstOrDefault(parsed.IsWritten) is { } useless)
        {
            throw new UsageException($"{useless.Name} {(folder is null ? "requires" : "does not work with")} {Model.Name}");
        }

        if (folder is null) return false;
        if (CheckpointModel.IsAt(folder)) folder = ModelFolder.Find(folder);
        S3Data.Register(parsed.GetValue(Checkpoints.CheckpointPlace.Endpoint));
        (LanguageData data, FineTuningOptions options) = Read(parsed, source);
        (IEnumerable<TokenizedExample> all, IReadOnlyList<string> report) =
            TokenizedExample.Read(PretrainedModel.Find(folder) ?? PretrainedModel.Open(folder), data, options);
        TokenizedExample[] examples = [.. all.Take(Shown)];
        foreach (string line in report) Console.Error.WriteLine(line);
        parsed.Print(new { Examples = examples, Report = report }, string.Join("\n\n", examples.Select(Format)));
        return true;
    }

    private static string Format(TokenizedExample example, int index) =>
        $"example {index + 1}: {example.Ids.Count:N0} tokens, {example.Learned.Count(static learned => learned):N0} learned"
        + string.Concat(example.Tokens.Select((token, at) => at > 0 && example.Learned[at] == example.Learned[at - 1]
            ? $" {Visible(token)}"
            : $"\n  {(example.Learned[at] ? "learned" : "given  ")}  {Visible(token)}"));

    // Spaces separate the tokens, and a vocabulary must not control the terminal.
    private static string Visible(string token) => string.Concat(token.Select(static letter => letter switch
    {
        ' ' => "\u2581",
        '\n' => "\\n",
        _ => char.IsControl(letter) ? $"\\x{(int)letter:x2}" : $"{letter}",
    }));
}
