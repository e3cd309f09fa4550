# A pod that uploads a file with only the token of its service account. setup.toml gives that account a role.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: reports
  namespace: default
---
apiVersion: v1
kind: Pod
metadata:
  name: reports
  namespace: default
spec:
  serviceAccountName: reports
  # The usual token is meant for the API server, so the nodes would refuse it.
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: upload
      image: amazon/aws-cli
      command: [aws, s3, cp, /etc/hostname, "s3://reports/hostname.txt"]
      env:
        # The chart's service. The AWS CLI and the SDKs use this address for both S3 and STS.
        - { name: AWS_ENDPOINT_URL, value: "http://gossip-cdn.default.svc:7701" }
        - { name: AWS_REGION, value: us-east-1 }
        - { name: AWS_ROLE_ARN, value: "arn:aws:iam::000000000000:role/reports" }
        - { name: AWS_WEB_IDENTITY_TOKEN_FILE, value: /var/run/secrets/gossip-cdn/token }
      volumeMounts:
        - { name: token, mountPath: /var/run/secrets/gossip-cdn, readOnly: true }
  volumes:
    # The kubelet replaces this token before it expires.
    - name: token
      projected:
        sources:
          - serviceAccountToken: { audience: gossip-cdn, expirationSeconds: 3600, path: token }
