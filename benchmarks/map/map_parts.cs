// Maps documents with a function that waits, and prints the seconds of the call and the number of rows that the function has seen.
// Arguments: input, output, workers, milliseconds for a row, and the call that fails (0 for none). map_parts.py builds it.
using System.Diagnostics;
using Skein.Jobs;
using Skein.Training.LibTorch;

// A project that references the packages does this before Main.
_ = NativeLibTorch.Status;

int workers = int.Parse(args[2]);
int wait = int.Parse(args[3]);
int failingCall = int.Parse(args[4]);
int calls = 0;
long start = Stopwatch.GetTimestamp();
try
{
    await MapAsync();
}
catch (JobFailedException) when (failingCall > 0)
{
    await MapAsync();
}

Console.WriteLine(FormattableString.Invariant($"{Stopwatch.GetElapsedTime(start).TotalSeconds} {calls}"));

Task MapAsync() => new JobRunner().MapAsync<Document, Document>(args[0], args[1], Copy, new() { Workers = workers });

IEnumerable<Document> Copy(Document document)
{
    if (wait > 0) Thread.Sleep(wait);
    if (Interlocked.Increment(ref calls) == failingCall) throw new TimeoutException();
    return [document];
}

internal sealed record Document(long Id, string File, double Price);
