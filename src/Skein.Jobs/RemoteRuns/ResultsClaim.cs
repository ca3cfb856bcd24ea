using System.Globalization;
using System.Text;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// A file by which a worker tells the process that uploads its staging directory to leave the results alone, because the worker commits
/// them itself. It is empty until the commit, and then names the committed model by its time of writing.
/// </summary>
internal static class ResultsClaim
{
    // Temporary files are not uploaded.
    private const string Name = "results-claim.tmp";

    /// <summary>Claims the results. Call it before any of them changes.</summary>
    public static void Take(string directory) => DurableFile.Write(Path.Combine(directory, Name), static _ => { });

    public static void MarkCommitted(string directory) =>
        DurableFile.Write(Path.Combine(directory, Name), file => file.Write(Encoding.UTF8.GetBytes(IdentifyModel(directory))));

    /// <summary>Returns whether a worker has claimed the results, and has not committed them.</summary>
    public static bool IsOpen(string directory) => Read(directory) is "";

    /// <summary>Returns whether the results are a worker's. A program may write another model after its job has committed one.</summary>
    public static bool Covers(string directory) => Read(directory) is { } claim && (claim is "" || claim == IdentifyModel(directory));

    private static string? Read(string directory)
    {
        string path = Path.Combine(directory, Name);
        return File.Exists(path) ? BoundedFile.ReadLines(path).FirstOrDefault() ?? "" : null;
    }

    private static string IdentifyModel(string directory) =>
        File.GetLastWriteTimeUtc(Path.Combine(directory, PendingModel.Description)).Ticks.ToString(CultureInfo.InvariantCulture);
}
