using System.Security.Cryptography;
using System.Text;
using System.Text.Json;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.Primitives;
using Skein.Core.Files;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>Exports a run's dashboard as one self-contained HTML file that works offline.</summary>
internal static class RunReport
{
    private const int Points = 600;
    private const int RankPoints = 200;

    /// <summary>Writes a run's report atomically.</summary>
    /// <param name="directory">The directory of a live or finished run, or of a study, whose trials are then listed.</param>
    /// <param name="path">The file, in HTML.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">The directory is not a run directory.</exception>
    /// <exception cref="IOException">The run cannot be read, or the file not be written.</exception>
    public static void Write(string directory, string path)
    {
        bool isStudy = StudyFiles.IsStudy(directory);
        if (!isStudy) RunState.Read(directory);
        var library = new RunLibrary([directory]);
        RunFolder run = library.Runs.First();
        Dictionary<string, object?> known = isStudy ? AnswersOfStudy(run) : AnswersOfRun(run, library);
        string page = DashboardPage.Alone(WebUtility.HtmlEncode(run.Name), JsonSerializer.Serialize(known, DashboardAnswers.Json));
        DurableFile.Write(path, file => file.Write(Encoding.UTF8.GetBytes(page + FormatMark(directory))));
    }

    /// <summary>Returns whether a file is an earlier report of a run or study.</summary>
    internal static bool IsReportOf(string directory, string path) =>
        File.ReadAllText(path).EndsWith(FormatMark(directory), StringComparison.Ordinal);

    // A directory may have been reused for another job.
    private static string FormatMark(string directory)
    {
        string fullPath = Path.TrimEndingDirectorySeparator(Path.GetFullPath(directory));
        string identity = fullPath + RunReader.ReadObject(directory, RunFiles.Configuration).GetRawText();
        return $"<!-- run {Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(identity)))} -->\n";
    }

    private static Dictionary<string, object?> AnswersOfStudy(RunFolder study)
    {
        // The file does not hold the trials' runs, so it must not link to them.
        var none = new RunLibrary([]);
        object[] runs = [StudyAnswers.Describe(study, none)];
        return new() { ["runs"] = new { Runs = runs }, ["study"] = StudyAnswers.Details(study, none) };
    }

    private static Dictionary<string, object?> AnswersOfRun(RunFolder run, RunLibrary library)
    {
        // The diagnosis comes first, because a large run shows the ranks that it names.
        run.Findings();
        int[] ranks = [.. run.Ranks.Take(1).Union(run.ChooseRanks().Ranks)];
        while (run.Metrics(ranks).Read < 1) { }

        var answers = new DashboardAnswers(library);
        var known = new Dictionary<string, object?>();
        foreach (string question in (string[])["runs", "run", "names", "collectives", "findings", "logs"]) known[question] = Ask(question);
        known["curves"] = Ask("curves", ("name", Names(withZeros: false)), ("points", Text(Points)));
        // What rank 0 has none of can be chosen too, and others may have it.
        foreach (string name in Names(withZeros: true))
        {
            known[$"ranks/{name}"] = Ask("ranks", ("name", name), ("points", Text(RankPoints)));
        }

        return known;

        object? Ask(string question, params (string Name, StringValues Value)[] query) => answers.Answer(
            question,
            new QueryCollection(query.Append(("run", run.Name)).ToDictionary(static part => part.Item1, static part => part.Item2)));

        string[] Names(bool withZeros) => run.Leader?.Names(withZeros) ?? [];

        static string Text(int number) => number.ToString(CultureInfo.InvariantCulture);
    }
}
