using System.Security.Cryptography;
using System.Text;
using Skein.Hosting.Clusters;

namespace Skein.Jobs.RemoteRuns;

/// <summary>
/// Records which program and arguments a run directory's latest job had. A job always resumes, so after a change of code it would
/// otherwise succeed with the earlier code's model.
/// </summary>
internal static class SubmittedCommand
{
    private const string FileName = "submitted";

    /// <summary>Stores the hash of a command in its run directory.</summary>
    /// <param name="run">The run directory.</param>
    /// <param name="checkpoints">Its checkpoints; null if the user has asked to resume them.</param>
    /// <param name="command">The <see cref="ProgramFolder.Id"/>, and the program's arguments.</param>
    /// <exception cref="ClusterException">The checkpoints are those of another command.</exception>
    public static void Record(CheckpointStorage run, CheckpointStorage? checkpoints, IEnumerable<string> command)
    {
        byte[] hash = SHA256.HashData(Encoding.UTF8.GetBytes(string.Join('\0', command)));
        if (checkpoints is not null && Read(run) is { } earlier && !earlier.SequenceEqual(hash))
        {
            ClusterJob.Require(
                !checkpoints.Folders().Any(static folder => CheckpointFolder.StepOf(folder) is not null),
                $"{run.Name} has the checkpoints of another build of the program, or of other arguments: choose a new --run-dir, or pass "
                + "--resume to continue that training");
        }

        using var content = new MemoryStream(hash);
        run.Write(ProgramFolder.StoredFolder, FileName, content);
    }

    private static byte[]? Read(CheckpointStorage run)
    {
        if (run.Files(ProgramFolder.StoredFolder).GetValueOrDefault(FileName) != SHA256.HashSizeInBytes) return null;
        var hash = new byte[SHA256.HashSizeInBytes];
        run.Read(ProgramFolder.StoredFolder, FileName, offset: 0, hash);
        return hash;
    }
}
