namespace Skein.Hosting.Clusters;

/// <summary>Writes users' text into Bash scripts as data.</summary>
internal static class Bash
{
    /// <summary>Returns one literal word on one line, so that no text can start a line that sbatch would read as a directive.</summary>
    public static string Quote(string word)
    {
        if (word.Length > 0 && word.All(static letter => char.IsAsciiLetterOrDigit(letter) || "-_./:,+@".Contains(letter))) return word;
        return ShellWord.EncloseForBash(word);
    }

    /// <summary>Returns the lines that export a job's variables.</summary>
    public static string Exports(ClusterJob job) =>
        string.Join('\n', NodeCommand.Environment(job).Select(static variable => $"export {variable.Key}={Quote(variable.Value)}"));
}
