using System.Text.Json;

namespace Skein.Core.Runs;

/// <summary>How a run has ended without a result, as its <c>status.json</c> says.</summary>
/// <param name="IsFailure">Whether an error has ended it, and not a request to stop.</param>
/// <param name="Message">The error, or the state in words.</param>
internal sealed record RunEnding(bool IsFailure, string? Message)
{
    /// <summary>The message of a job that a signal or a cancellation has stopped without a checkpoint.</summary>
    public const string Interrupted = "interrupted";

    // The files of a copy are written in any order.
    private static readonly TimeSpan CopyTime = TimeSpan.FromSeconds(5);

    /// <summary>Returns null if the run is running or done, or has no status.</summary>
    public static RunEnding? Read(string directory)
    {
        JsonElement status = RunReader.ReadObject(directory, RunFiles.Status);
        string? state = status.Text("state");
        if (state is not ("saved" or "failed")) return null;
        // A program that writes no status may have used the directory since.
        DateTime begun = File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Configuration));
        if (begun - File.GetLastWriteTimeUtc(Path.Combine(directory, RunFiles.Status)) > CopyTime) return null;
        string? message = status.Text("message");
        return new(state == "failed" && message != Interrupted, message);
    }
}
