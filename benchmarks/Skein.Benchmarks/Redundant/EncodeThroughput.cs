using System.CommandLine;
using System.Diagnostics;
using System.Globalization;
using Skein.Core.Erasure;

namespace Skein.Benchmarks.Redundant;

/// <summary>
/// Measures how fast one core computes parity, and rebuilds a lost block, in bytes of data and seconds of processor time: what else the
/// machine does counts little.
/// </summary>
internal static class EncodeThroughput
{
    // The parity of a piece stays in the first cache while all blocks are added to it.
    private const int PieceBytes = 16 << 10;
    private static readonly TimeSpan WarmUp = TimeSpan.FromSeconds(1);

    private static readonly (int Data, int Parity)[] Codes = [(2, 1), (8, 1), (3, 2), (8, 2), (8, 4)];
    private static readonly Option<int> Mebibytes = new("--mib") { DefaultValueFactory = static _ => 64 };
    private static readonly Option<int> Rounds = new("--rounds") { DefaultValueFactory = static _ => 11 };

    public static Command Command()
    {
        var command = new Command("encode", "Bytes of data per second and core") { Mebibytes, Rounds };
        command.SetAction(Run);
        return command;
    }

    private static void Run(ParseResult parsed)
    {
        int bytes = parsed.GetValue(Mebibytes) << 20, rounds = parsed.GetValue(Rounds);
        Console.WriteLine("| data + parity blocks | encode, GB/s | rebuild one block, GB/s | memcpy, GB/s |");
        Console.WriteLine("| --- | --- | --- | --- |");
        foreach ((int data, int parity) in Codes)
        {
            var code = new ReedSolomon(data, parity);
            byte[][] blocks = [.. Enumerable.Range(0, data + parity).Select(_ => new byte[bytes / data])];
            foreach (byte[] block in blocks[..data]) new Random(1).NextBytes(block);
            int[] all = [.. Enumerable.Range(0, data)], left = [.. Enumerable.Range(1, data)];
            byte[][] factors = [.. Enumerable.Range(data, parity).Select(block => code.Factors(block, all))];
            byte[][] lost = [code.Factors(0, left)];
            byte[] copy = new byte[bytes / data];
            double encode = Rate(() => Sum(blocks[..data], factors, blocks[data..])),
                rebuild = Rate(() => Sum(blocks[1..(data + 1)], lost, [copy]));
            if (!copy.AsSpan().SequenceEqual(blocks[0])) throw new InvalidOperationException("the block was rebuilt as something else");
            double memcpy = Rate(() => Array.ForEach(blocks[..data], block => block.CopyTo(copy, 0)));
            Console.WriteLine(
                string.Create(CultureInfo.InvariantCulture, $"| {data} + {parity} | {encode:f1} | {rebuild:f1} | {memcpy:f1} |"));
        }

        double Rate(Action action)
        {
            // Methods are compiled anew in the background once they were called often.
            long begin = Stopwatch.GetTimestamp();
            while (Stopwatch.GetElapsedTime(begin) < WarmUp) action();
            return Statistics.Median(Enumerable.Range(0, rounds).Select(_ =>
            {
                TimeSpan start = Environment.CpuUsage.TotalTime;
                action();
                return bytes / 1e9 / (Environment.CpuUsage.TotalTime - start).TotalSeconds;
            }));
        }
    }

    private static void Sum(byte[][] blocks, byte[][] factors, byte[][] sums)
    {
        for (int start = 0; start < sums[0].Length; start += PieceBytes)
        {
            int length = Math.Min(PieceBytes, sums[0].Length - start);
            foreach (byte[] sum in sums) sum.AsSpan(start, length).Clear();
            for (int block = 0; block < blocks.Length; block++)
            {
                for (int sum = 0; sum < sums.Length; sum++)
                {
                    ReedSolomon.Add(sums[sum].AsSpan(start, length), blocks[block].AsSpan(start, length), factors[sum][block]);
                }
            }
        }
    }
}
