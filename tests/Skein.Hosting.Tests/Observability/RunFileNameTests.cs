using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

public sealed partial class RunFileNameTests
{
    // Hugging Face folders have files named config.json and model.safetensors too, so those two cannot be checked.
    // "rank-0" alone is a value of --show.
    [Fact]
    public void Only_RunFiles_spells_the_names_of_a_runs_files() => Assert.Empty(
        from path in Directory.GetFiles(Repository.PathOf("src"), "*.cs", SearchOption.AllDirectories)
        where Path.GetFileName(path) != "RunFiles.cs"
        from line in File.ReadLines(path)
        where Name().IsMatch(line)
        select $"{path}: {line.Trim()}");

    [GeneratedRegex(
        """
        "( (\*?metrics|membership|checkpoints|faults|ledger|outside-guarantee)\.jsonl"
         | (summary|job|trace|model)\.json" | run\.lock" | rank-(?!0")[{*\d] | events\.out\. )
        """,
        RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex Name();
}
