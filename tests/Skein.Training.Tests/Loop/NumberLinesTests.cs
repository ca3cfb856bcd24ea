using System.Text.Json;
using Skein.Training.Telemetry;

namespace Skein.Training.Tests;

public class NumberLinesTests
{
    [Fact]
    public void Any_numbers_are_read_back_as_they_were()
    {
        var random = new System.Random(1);
        var line = new NumberLines();
        for (int trial = 0; trial < 10_000; trial++)
        {
            long bits = random.NextInt64(long.MinValue, long.MaxValue), ticks = bits >> random.Next(1, 64);
            double number = BitConverter.Int64BitsToDouble(bits);
            line.Add("count"u8, bits);
            line.Add("time"u8, new TimeSpan(ticks));
            line.Add("number"u8, number);
            line.End();
            using var written = new MemoryStream();
            line.WriteTo(written);

            var read = JsonElement.Parse(written.ToArray());
            Assert.Equal(bits, read.GetProperty("count").GetInt64());
            Assert.Equal(ticks, read.GetProperty("time").GetDecimal() * TimeSpan.TicksPerSecond);
            Assert.Equal(double.IsFinite(number) ? number : null, read.GetProperty("number").Deserialize<double?>());
        }
    }
}
