using System.Buffers.Binary;
using System.Net;
using System.Net.Sockets;
using System.Text;

namespace Skein.Cli.Tests.Video;

/// <summary>A camera with a password, which repeats one picture: as Motion JPEG over HTTP, or as H.264 over RTSP.</summary>
internal sealed class LoopbackCamera : IDisposable
{
    public const string Password = "tiger'lily@7";

    private const string Description = "v=0\r\ns=camera\r\nm=video 0 RTP/AVP 96\r\na=rtpmap:96 H264/90000\r\na=control:track\r\n";

    private readonly TcpListener listener = new(IPAddress.Loopback, 0);
    private readonly CancellationTokenSource deadline = new(TestClips.Timeout);
    private readonly string scheme;
    private readonly byte[] picture;
    private NetworkStream? connection;
    private ushort packets;
    private int frames;

    public LoopbackCamera(string scheme, TestClips clips)
    {
        this.scheme = scheme;
        string file = clips.Make(IsRtsp ? "picture.h264" : "picture.mjpeg", $"{TestClips.Pattern} -strict -1 -bf 0 -frames:v 1");
        picture = File.ReadAllBytes(file);
        listener.Start();
    }

    private bool IsRtsp => scheme == "rtsp";

    public string UrlWith(string password) =>
        $"{scheme}://admin:{password.Replace("@", "%40", StringComparison.Ordinal)}@{listener.LocalEndpoint}/live?key=tigerkey";

    /// <summary>Answers requests until a client with the password waits for frames.</summary>
    public async Task AcceptAsync()
    {
        while (true)
        {
            connection = new(await listener.AcceptSocketAsync(deadline.Token), ownsSocket: true);
            using var reader = new StreamReader(connection, leaveOpen: true);
            List<string> request = [];
            while (await reader.ReadLineAsync(deadline.Token) is { } line)
            {
                request.Add(line);
                if (line != "") continue;
                if (await AnswerAsync(request)) return;
                request.Clear();
            }

            await connection.DisposeAsync();
        }
    }

    public async Task SendAsync(int count)
    {
        byte[] part = Encoding.ASCII.GetBytes($"--frame\r\nContent-Type: image/jpeg\r\nContent-Length: {picture.Length}\r\n\r\n");
        for (int i = 0; i < count; i++, frames++)
        {
            byte[] frame = IsRtsp ? Packetize() : [.. part, .. picture, .. "\r\n"u8];
            await connection!.WriteAsync(frame, deadline.Token);
        }
    }

    public void EndStream() => connection!.Socket.Shutdown(SocketShutdown.Send);

    public void Reset() => connection!.Socket.Close(timeout: 0);

    public async Task WaitForHangUpAsync()
    {
        try
        {
            await connection!.CopyToAsync(Stream.Null, deadline.Token);
        }
        catch (IOException)
        {
            // A killed client resets the connection.
        }
    }

    public void Dispose()
    {
        connection?.Dispose();
        listener.Dispose();
        deadline.Dispose();
    }

    private async Task<bool> AnswerAsync(List<string> request)
    {
        bool isAllowed = request.Contains($"Authorization: Basic {Convert.ToBase64String(Encoding.UTF8.GetBytes($"admin:{Password}"))}");
        string method = request[0].Split(' ')[0];
        string status = isAllowed ? "200 OK" : "401 Unauthorized tigerkey";
        string sequence = request.Find(static line => line.StartsWith("CSeq", StringComparison.Ordinal)) ?? "Connection: close";
        string rest = method switch
        {
            _ when !isAllowed => "WWW-Authenticate: Basic realm=\"camera\"\r\nContent-Length: 0\r\n\r\n",
            "GET" => "Content-Type: multipart/x-mixed-replace; boundary=frame\r\n\r\n",
            "DESCRIBE" => $"Content-Type: application/sdp\r\nContent-Length: {Description.Length}\r\n\r\n{Description}",
            "SETUP" => "Session: 1\r\nTransport: RTP/AVP/TCP;unicast;interleaved=0-1\r\n\r\n",
            _ => "\r\n",
        };
        if (request.Exists(static line => line.Contains("client_port", StringComparison.Ordinal))) status = "461 Unsupported Transport";
        byte[] answer = Encoding.ASCII.GetBytes($"{scheme.ToUpperInvariant()}/1.0 {status}\r\n{sequence}\r\n{rest}");
        await connection!.WriteAsync(answer, deadline.Token);
        return isAllowed && method is "GET" or "PLAY";
    }

    // One interleaved RTP packet for each NAL unit.
    private byte[] Packetize()
    {
        List<byte> all = [];
        ReadOnlySpan<byte> units = picture.AsSpan(4);
        foreach (Range unit in units.Split("\0\0\u0001"u8))
        {
            byte[] packet = [(byte)'$', 0, 0, 0, 0x80, 96, .. new byte[10], .. units[unit]];
            BinaryPrimitives.WriteUInt16BigEndian(packet.AsSpan(2), (ushort)(packet.Length - 4));
            BinaryPrimitives.WriteUInt16BigEndian(packet.AsSpan(6), ++packets);
            BinaryPrimitives.WriteInt32BigEndian(packet.AsSpan(8), 9000 * (frames + 1));
            all.AddRange(packet);
        }

        return [.. all];
    }
}
