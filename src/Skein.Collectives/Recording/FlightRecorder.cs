namespace Skein.Collectives.Recording;

/// <summary>
/// Writes the calls of one group into the rank's file, and into its trace. It takes two time stamps a call, allocates nothing and waits
/// for nobody; one thread at a time.
/// </summary>
internal sealed unsafe class FlightRecorder(RecorderFile file, string group)
{
    private readonly int groupName = file.NameOf(group);

    // Compilers give a source file's calls the same string, which is told from others without reading it.
    private readonly Dictionary<string, int> sources = new(ReferenceEqualityComparer.Instance);
    private RecordEntry current;
    private CallSignature signature;
    private string source = "";
    private int sourceName;

    /// <summary>Begins a collective, of which one goes on at a time.</summary>
    public void Begin(in CallSignature signature, string caller, int line)
    {
        this.signature = signature;
        current = Add(signature, caller, line);
    }

    /// <summary>Begins a call that its caller ends, as a message, of which many go on at a time.</summary>
    public RecordEntry Add(in CallSignature call, string caller, int line)
    {
        if (!ReferenceEquals(caller, source)) Find(caller);
        CallRecord* record = file.Next(call.IsMessage, out long number);
        record->Signature = call;
        record->Group = groupName;
        record->File = sourceName;
        record->Line = line;
        record->Ended = 0;
        record->State = RecordState.Running;
        long began = record->Began = RecorderFile.Now;
        Volatile.Write(ref record->Number, number);
        return new RecordEntry(record, number, began);
    }

    /// <returns>How long the collective took, in nanoseconds.</returns>
    public long End(bool failed)
    {
        long began = current.Began, now = current.End(failed);
        TraceLog trace = TraceLog.OfThisProcess;
        if (trace.IsOn) trace.Add(signature, group, failed, began, now - began);
        return now - began;
    }

    private void Find(string caller)
    {
        source = caller;
        if (!sources.TryGetValue(caller, out sourceName)) sources.Add(caller, sourceName = file.NameOf(caller));
    }
}

/// <summary>The place in the file of a call that goes on.</summary>
internal readonly unsafe struct RecordEntry(CallRecord* record, long number, long began)
{
    public long Began => began;

    /// <returns>The time of its end.</returns>
    public long End(bool failed)
    {
        long now = RecorderFile.Now;
        // Other calls may have gone around the ring meanwhile.
        if (record->Number == number)
        {
            record->Ended = now;
            record->State = failed ? RecordState.Failed : RecordState.Done;
        }

        return now;
    }
}
