using Skein.Core.Runs;
using Skein.Data.Preprocessing.Decisions;
using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Resolving;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli;

/// <summary>Keeps a command's <c>--output</c> away from the files of runs, studies and models. Other files may lie beside them.</summary>
internal static class OutputGuard
{
    private static readonly string[] OtherRecords =
    [
        RunFiles.Lock, RunFiles.Study, RunFiles.ModelWeights, RunFiles.OutsideGuarantee, StudyFiles.Defaults, DataListing.FileName,
        RunDecisions.FileName, TrainedSamples.FileName,
    ];

    /// <exception cref="UsageException">The path names such a file.</exception>
    public static void Check(string output)
    {
        if (output.Length == 0 || !Directory.Exists(Path.GetDirectoryName(Path.GetFullPath(output)))) return;
        var file = new FileInfo(output);
        if (file.LinkTarget is not null) file = new(file.ResolveLinkTarget(returnFinalTarget: true)!.FullName);
        if (file.Directory is not { Exists: true } folder) return;
        // The file system may ignore case.
        string name = file.Name.ToLowerInvariant();
        bool isStored = file.Exists && (IsOfModel(name, folder) || IsInCheckpoints(folder));
        // Even a record that is still missing would be read as the run's.
        if (isStored || (IsRecord(name) && IsRun(folder)))
        {
            throw new UsageException($"{output} is a file of a run or its model, and must not be overwritten: choose another --output");
        }
    }

    private static bool IsRecord(string name)
    {
        if (Path.GetExtension(name) == ".earlier") name = Path.GetFileNameWithoutExtension(name);
        return RunMirror.IsRecord(name) || OtherRecords.Contains(name) || name.StartsWith(RunFiles.EventsPrefix, StringComparison.Ordinal);
    }

    // A folder of the user's may have a metrics.jsonl too.
    private static bool IsRun(DirectoryInfo folder) => StudyFiles.IsStudy(folder.FullName)
        || File.Exists(Path.Combine(folder.FullName, RunFiles.Lock))
        || (RunReader.IsRun(folder.FullName) && File.Exists(Path.Combine(folder.FullName, RunFiles.Configuration)));

    private static bool IsOfModel(string name, DirectoryInfo folder)
    {
        if (!File.Exists(Path.Combine(folder.FullName, RunFiles.ModelDescription))) return false;
        return name is RunFiles.ModelDescription or RunFiles.ModelWeights
            || TaskRegistry.All.Any(task => task.Traits.Files.Contains(name, StringComparer.OrdinalIgnoreCase));
    }

    private static bool IsInCheckpoints(DirectoryInfo folder) =>
        folder.Parent is { } parent && ((folder.Name == RunFiles.CheckpointFolder && IsRun(parent)) || IsInCheckpoints(parent));
}
