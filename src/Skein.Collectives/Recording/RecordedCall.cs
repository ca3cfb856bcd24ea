using System.Globalization;

namespace Skein.Collectives.Recording;

/// <summary>The progress of a collective.</summary>
public enum CallState
{
    /// <summary>It goes on, or did when the process ended.</summary>
    Running,

    /// <summary>It has ended.</summary>
    Done,

    /// <summary>It has ended by an error.</summary>
    Failed,
}

/// <summary>A collective that a rank has called, or a message: these are counted apart, and have no sequence.</summary>
/// <param name="Number">How many collectives the rank had begun with it.</param>
/// <param name="Group">The ranks that it is of.</param>
/// <param name="Sequence">How many the group had begun with it: the same number is the same call, on all its ranks.</param>
/// <param name="Collective">For example <c>AllReduce</c>.</param>
/// <param name="Description">With its arguments: <c>AllReduce #17 (float32 × 1,024, sum, ring)</c>.</param>
/// <param name="Bytes">The size of the buffer that the ranks agree on.</param>
/// <param name="File">The source file that has called it, as it was compiled; empty where that is not known.</param>
/// <param name="Line">The line there.</param>
/// <param name="State">How far it had come.</param>
/// <param name="Began">In nanoseconds since 1970.</param>
/// <param name="Ended">In nanoseconds since 1970; null if it has not.</param>
public sealed record RecordedCall(
    long Number, RecordedGroup Group, long Sequence, string Collective, string Description, long Bytes, string File, int Line,
    CallState State, long Began, long? Ended)
{
    // Enough to tell files of one name apart.
    private const int FoldersShown = 1;

    /// <summary>The line that has called it, with the last folder of its path: <c>Training/Loop.cs:40</c>.</summary>
    public string Site =>
        File.Length == 0 ? "an unknown place" : string.Create(CultureInfo.InvariantCulture, $"{ShortFile}:{Line}");

    /// <summary>The process that a message goes to or comes from; null for any, and for a collective.</summary>
    public int? Peer { get; init; }

    private string ShortFile => string.Join('/', File.Split('/', '\\').TakeLast(1 + FoldersShown));

    internal static RecordedCall Of(in CallRecord record, RecordedGroup group, string file, long inherited)
    {
        CallSignature call = record.Signature;
        // Whoever began it is gone.
        bool isLost = record.State == RecordState.Running && record.Number <= inherited;
        return new RecordedCall(
            record.Number, group, call.Sequence, call.Code.ToString(), call.ToString(),
            call.Count * (Enum.IsDefined(call.Type) ? call.Type.Size() : 0), file, record.Line,
            isLost || record.State == RecordState.Failed ? CallState.Failed
                : record.State == RecordState.Done ? CallState.Done : CallState.Running,
            record.Began, record.State == RecordState.Running ? null : record.Ended)
        {
            Peer = call is { IsMessage: true, Root: >= 0 } ? call.Root : null,
        };
    }
}
