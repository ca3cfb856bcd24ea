namespace Skein.Hosting.Observability;

/// <summary>Reads evenly spaced lines of a long metrics file, for trends that are too slow to show in its latest steps.</summary>
internal static class StepSample
{
    private const int MaxPlaces = 128, FewestPlaces = 64, PlacesOfAllRanks = 32_768;
    private const int BytesPerPlace = 16 << 10;

    /// <summary>Returns the sampled lines since the rank's last restart, in order.</summary>
    public static StepLine[] Read(string path, int ranks)
    {
        int places = Math.Clamp(PlacesOfAllRanks / ranks, FewestPlaces, MaxPlaces);
        using var file = new FileStream(path, FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
        var parser = new MetricParser();
        var buffer = new byte[BytesPerPlace];
        var sample = new List<StepLine>();
        for (int place = 0; place < places; place++)
        {
            file.Position = file.Length * place / places;
            if (ReadFirstStep(parser, buffer.AsSpan(0, file.Read(buffer))) is not { } line) continue;
            bool hasRestarted = sample is [.., var previous] && line.ElapsedSeconds < previous.ElapsedSeconds;
            if (hasRestarted) sample.Clear();
            sample.Add(line);
        }

        return [.. sample];
    }

    private static StepLine? ReadFirstStep(MetricParser parser, ReadOnlySpan<byte> bytes)
    {
        foreach (Range line in bytes.Split((byte)'\n'))
        {
            // The first piece is the end of a line.
            if (line.Start.Value > 0 && parser.Parse(bytes[line]) && parser.Axis == "step") return new StepLine(parser);
        }

        return null;
    }
}
