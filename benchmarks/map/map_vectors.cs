// Writes, reads or keeps vectors of 768 floats, and prints the seconds of the call. map_vectors.py builds and runs it.
using System.Diagnostics;
using Skein.Jobs;

var runner = new JobRunner();
long start = Stopwatch.GetTimestamp();
if (args[0] == "write") await runner.MapAsync<Book, Passage>(args[1], args[2], book => Enumerable.Range(0, book.Passages).Select(Embed));
else await runner.MapAsync<Passage, Peak>(args[1], args[2], row => [new(row.Embedding.Max())], new() { KeepColumns = args[0] == "keep" });
Console.WriteLine(FormattableString.Invariant($"{Stopwatch.GetElapsedTime(start).TotalSeconds}"));

static Passage Embed(int passage)
{
    var vector = new float[768];
    for (int at = 0; at < vector.Length; at++) vector[at] = Random.Shared.NextSingle();
    return new(vector);
}

internal sealed record Book(int Passages);

internal sealed record Passage(float[] Embedding);

internal sealed record Peak(float Largest);
