namespace Skein.Collectives.Recording;

/// <summary>The progress of a collective.</summary>
internal enum CallState
{
    /// <summary>The call is in progress, or was when the process exited.</summary>
    Running,

    /// <summary>The call completed.</summary>
    Done,

    /// <summary>The call failed.</summary>
    Failed,
}

/// <summary>A recorded collective, send or receive. Sends and receives are numbered separately and have no sequence number.</summary>
/// <param name="Number">The position among the rank's calls, from 1.</param>
/// <param name="Group">The process group of the call.</param>
/// <param name="Sequence">The position among the group's collectives, which identifies the call on all its ranks.</param>
/// <param name="Collective">For example <c>AllReduce</c>.</param>
/// <param name="Description">The call with its arguments: <c>AllReduce #17 (float32 × 1,024, sum, ring)</c>.</param>
/// <param name="Bytes">The size of the buffer that the ranks agree on.</param>
/// <param name="File">The caller's source file at compile time; empty if unknown.</param>
/// <param name="Line">The line in that file.</param>
/// <param name="State">Whether the call is running, done or failed.</param>
/// <param name="Began">The start in nanoseconds since 1970.</param>
/// <param name="Ended">The end in nanoseconds since 1970; null while the call is running.</param>
internal sealed record RecordedCall(
    long Number, RecordedGroup Group, long Sequence, string Collective, string Description, long Bytes, string File, int Line,
    CallState State, long Began, long? Ended)
{
    // Enough to tell files of one name apart.
    private const int FoldersShown = 1;

    /// <summary>The call site, with the last folder of its path: <c>Training/Loop.cs:40</c>.</summary>
    public string Site =>
        File.Length == 0 ? "an unknown place" : string.Create(CultureInfo.InvariantCulture, $"{ShortFile}:{Line}");

    /// <summary>The peer of a send or receive; null for a receive from any rank and for a collective.</summary>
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
