using System.CommandLine;
using Skein.Workloads;
using Skein.Workloads.Language;

namespace Skein.Cli.Train;

/// <summary>The options of the workload <c>language-model</c>.</summary>
internal static class LanguageSyntax
{
    private static readonly Option<string?> Text = NewOption.Text(
        "--text", "FILE", "UTF-8 text file to train a language model on [default: the King James Bible]");
    private static readonly Option<string?> Tokenizer = NewOption.Text(
        "--tokenizer", "T", "Tokenizer: bytes or gpt2 [default: set by the model]");
    private static readonly Option<int?> Context = NewOption.Number<int?>(
        "--context", "N", "Context length in tokens [default: set by the model]");

    public static IReadOnlyList<Option> All { get; } = [Text, Tokenizer, Context];

    /// <summary>Returns the workload with these options; with none of them it may be of any kind.</summary>
    /// <exception cref="UsageException">The workload is no language model.</exception>
    public static Workload Apply(Workload workload, string model, ParseResult parsed)
    {
        if (workload.Language is null)
        {
            return All.FirstOrDefault(parsed.IsWritten) is { } given
                ? throw new UsageException($"{given.Name} applies only to language models, and {workload.Name} is not one")
                : workload;
        }

        return workload.WithLanguage(model, new LanguageOptions
        {
            TextFile = parsed.GetValue(Text),
            Tokenizer = parsed.GetValue(Tokenizer),
            Context = parsed.GetValue(Context),
        });
    }
}
