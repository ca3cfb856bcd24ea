// Reports when a lane becomes occupied or free, with a vehicle detector from `skein export`. It needs ffmpeg.
//   dotnet run -- detector.onnx clip.mp4
// Without a clip, it watches the camera in the variable CAMERA_URL, which keeps the password off the command line.
// If the camera is lost, it exits with 1, so that a service manager restarts it.
using System.Drawing;
using Skein.Edge;

// The lane, in fractions of the frame.
var lane = RectangleF.FromLTRB(0.1f, 0.2f, 0.9f, 0.8f);
// A change must last this long, so that one wrong frame reports nothing.
var patience = TimeSpan.FromSeconds(0.5);

string? camera = Environment.GetEnvironmentVariable("CAMERA_URL");
if (args.Length != 2 && (args.Length != 1 || camera is null))
{
    Console.Error.WriteLine("usage: LaneWatch DETECTOR.onnx [CLIP]; without a clip, set CAMERA_URL");
    return 2;
}

using var stop = new CancellationTokenSource();
Console.CancelKeyPress += (_, press) =>
{
    press.Cancel = true;
    stop.Cancel();
};

try
{
    using var detector = EdgeDetector.Open(args[0]);
    VideoSource source = args.Length == 2 ? VideoSource.FromFile(args[1]) : VideoSource.FromCamera(camera!);
    bool isOccupied = false;
    bool hasWarned = false;
    TimeSpan? changedAt = null;
    await foreach (VideoFrame frame in source.ReadFramesAsync(stop.Token))
    {
        if (!hasWarned && detector.Distorts(frame.Height, frame.Width))
        {
            Console.Error.WriteLine("warning: the detector may miss vehicles in frames of this shape: train it on such frames");
            hasWarned = true;
        }

        bool seesVehicle = detector.Detect(frame).Any(box => IsInLane(box, frame));
        changedAt = seesVehicle == isOccupied ? null : changedAt ?? frame.Time;
        if (changedAt is not { } since || frame.Time - since < patience) continue;

        isOccupied = seesVehicle;
        changedAt = null;
        Console.WriteLine($"{since.TotalSeconds:0.0} s: the lane is {(isOccupied ? "occupied" : "free")}");
    }

    return 0;
}
catch (OperationCanceledException)
{
    return 130;
}
catch (Exception error) when (error is IOException or InvalidDataException or ArgumentException)
{
    Console.Error.WriteLine(error.Message);
    return 1;
}

bool IsInLane(DetectedObject box, VideoFrame frame) =>
    lane.Contains((box.X + (box.Width / 2)) / frame.Width, (box.Y + (box.Height / 2)) / frame.Height);
