using System.CommandLine;
using System.Numerics.Tensors;
using Skein.Data;

namespace Skein.Benchmarks;

/// <summary>
/// Reads a numeric table into float32 columns, and prints the CPU seconds of each round. See benchmarks/tables/read_table.py.
/// </summary>
internal static class TableReadingBenchmark
{
    // The process's CPU time includes background compilation, which starts after a method's 30th call.
    private const int WarmUpRounds = 40, Rounds = 7;

    public static Command Command()
    {
        var file = new Argument<string>("FILE");
        var command = new Command("read-table", "CPU time to read a numeric table into float32 buffers") { file };
        command.SetAction(parsed =>
        {
            string path = parsed.GetRequiredValue(file);
            Table table = Table.Open(path);
            ColumnSpec[] columns = [.. table.ColumnNames.Select(static name => new ColumnSpec(name, ColumnKind.Number))];
            int rows = (int)table.GetParts(0, columns).Sum(static part => part.Rows);
            for (int round = -WarmUpRounds; round < Rounds; round++)
            {
                TimeSpan start = Environment.CpuUsage.TotalTime;
                float[] values = GC.AllocateUninitializedArray<float>(rows * columns.Length);
                int row = 0;
                foreach (TableBatch batch in Table.Open(path).Read(columns))
                {
                    for (int column = 0; column < columns.Length; column++)
                    {
                        TensorPrimitives.ConvertTruncating(batch[column].Numbers, values.AsSpan((column * rows) + row, batch.RowCount));
                    }

                    row += batch.RowCount;
                }

                if (round >= 0) Console.WriteLine((Environment.CpuUsage.TotalTime - start).TotalSeconds);
            }
        });
        return command;
    }
}
