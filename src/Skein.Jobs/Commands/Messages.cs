using System.Runtime.InteropServices;
using Skein.Core;
using Skein.Core.Memory;

namespace Skein.Jobs.Commands;

/// <summary>Writes errors and warnings to standard error as single lines.</summary>
internal static class Messages
{
    /// <summary>The start of every such line.</summary>
    public const string Prefix = "skein: ";

    /// <summary>Writes a message as one line, with passwords hidden.</summary>
    public static void Report(string message) => Report(message, cause: null);

    /// <summary>Writes a message. With a <paramref name="cause"/>, it is the error that ends this process.</summary>
    internal static void Report(string message, FailureCause? cause)
    {
        string[] lines = message.Split('\n', StringSplitOptions.RemoveEmptyEntries | StringSplitOptions.TrimEntries);
        string text = LocalPath.HidePasswords(RunUrl.Show(string.Join(' ', lines)));
        new OutputLine(LineKind.Warning, text) { Prefix = Prefix, Cause = cause }.Write();
        WorkerEvents.Report(WorkerEventKind.Error, text);
        if (cause is not null) WorkerEvents.Report(cause.Value);
    }

    /// <summary>Returns an exception's message without the parameter name that .NET appends, which means nothing to a user.</summary>
    public static string Describe(Exception error)
    {
        if (HostMemory.IsFailedAllocation(error.GetBaseException()))
        {
            // A reader reports the same for a damaged file, whose lengths may be absurd.
            string context = error is InvalidDataException ? $"{error.Message.TrimEnd('.')}; " : "";
            return $"{context}the process {HostMemory.Shortage}";
        }

        if (error is ExternalException && error.Message.Split(" does not have a deterministic implementation") is [var kernel, _, ..])
        {
            return $"LibTorch has no deterministic kernel for {kernel}: replace that operator in the model, or remove --deterministic";
        }

        return error is ArgumentException { ParamName: { } name }
            ? error.Message.Replace($" (Parameter '{name}')", "", StringComparison.Ordinal)
            : error.Message;
    }

    /// <summary>Reads a line of a job. Scripts tag none, so only the prefix marks their errors.</summary>
    internal static OutputLine Read(string line)
    {
        if (OutputLine.Parse(line) is { } tagged) return tagged;
        int start = line.IndexOf(Prefix, StringComparison.Ordinal);
        bool isWord = start == 0 || (start > 0 && line[start - 1] == ' ');
        if (!isWord) return new(LineKind.Information, line);
        start += Prefix.Length;
        return new(LineKind.Warning, line[start..]) { Prefix = line[..start] };
    }

    /// <summary>Raises a notice whose text may name a staged run directory, or a URL with a password.</summary>
    internal static void Warn(NoticeCode code, string text) => NoticeLog.Raise(code, LocalPath.HidePasswords(RunUrl.Show(text)));

    /// <summary>Writes a line of progress to standard error, or to the logger of the running <see cref="JobRunner"/>.</summary>
    internal static void Inform(string line) => HostProcess.WriteLine(line);
}
